// Package cli holds what all commands of starling share: the global flags, connections to nodes,
// output, prompts and exit codes.
//
// A command parses its arguments, calls the package that does the work, and prints the result
// through an [App]. All commands follow these conventions:
//
//  1. Results go to standard output, and everything else to standard error.
//  2. With -o json, the output is a single JSON document with stable field names. "status --watch"
//     prints one document per refresh.
//  3. [ExitCode] maps errors to the exit codes that "starling --help" lists. A second SIGTERM or
//     SIGINT exits immediately with code 1.
//  4. Commands that change the membership prompt for confirmation on a terminal, and require --yes
//     otherwise. --dry-run shows the plan without applying it.
//  5. Color is used only on terminals, and is disabled by NO_COLOR.
//  6. Control characters in text from the cluster are replaced, so that the text cannot manipulate
//     the terminal. The only exception is the raw value that "get" prints.
package cli
