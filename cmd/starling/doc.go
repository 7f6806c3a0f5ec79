// Command starling is the server, the client and the administration tool of a Starling cluster.
//
// The commands are in the packages below cmd/internal, and package cli lists their conventions.
package main
