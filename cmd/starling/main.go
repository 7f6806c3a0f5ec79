package main

import (
	"context"
	"os"

	"starling/cmd/internal/accesscmd"
	"starling/cmd/internal/backupcmd"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clustercmd"
	"starling/cmd/internal/datacmd"
	"starling/cmd/internal/labcmd"
	"starling/cmd/internal/nodecmd"
)

var commands = []cli.Commands{
	accesscmd.Commands,
	backupcmd.Commands,
	clustercmd.Commands,
	datacmd.Commands,
	labcmd.Commands,
	nodecmd.Commands,
}

func main() {
	a := &cli.App{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Env: os.Getenv}
	os.Exit(cli.Execute(context.Background(), a, os.Args[1:], commands...))
}
