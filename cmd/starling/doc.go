// Command starling is the server, the client and the administration tool of a Starling cluster.
//
// Each command has a constructor that is listed in root.go. A command parses its arguments, calls
// the package that does the work, and prints the result. All commands follow these conventions:
//
//  1. Results go to standard output, and everything else to standard error.
//  2. With -o json, the output is a single JSON document with stable field names. "status --watch"
//     prints one document per refresh.
//  3. The exit code is 0 on success; 1 on failure, including a missing key; 2 if the command line
//     or the resulting request is invalid; 3 if no node could be reached; 4 if the cluster is
//     unhealthy or a node is not safe to stop; 5 if a precondition failed (HTTP 409 and 412: too
//     many siblings, a context that is not yet visible, a membership change that would lose data);
//     and 6 if access was denied. A second SIGTERM or SIGINT exits immediately with code 1.
//  4. Commands that change the membership prompt for confirmation on a terminal, and require --yes
//     otherwise. --dry-run shows the plan without applying it.
//  5. Color is used only on terminals, and is disabled by NO_COLOR.
//  6. Control characters in text from the cluster are replaced, so that the text cannot manipulate
//     the terminal. The only exception is the raw value that "get" prints.
package main
