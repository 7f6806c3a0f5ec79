package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"

	"starling/client"
)

// Exit codes; they are part of the command line's contract.
const (
	exitDone         = 0
	exitFailed       = 1
	exitUsage        = 2
	exitUnreachable  = 3
	exitUnhealthy    = 4
	exitPrecondition = 5
	exitDenied       = 6
)

// usageError is a mistake in the command line.
type usageError struct{ error }

// Unwrap gives the mistake.
func (e usageError) Unwrap() error { return e.error }

func usagef(format string, args ...any) error {
	return usageError{fmt.Errorf(format, args...)}
}

// These end commands that have printed what is wrong.
var (
	errUnhealthy    = errors.New("the cluster is not healthy")
	errNotConverged = errors.New("the cluster is not converged")
	errNotSafe      = errors.New("it is not safe to stop the node")
	errSiblings     = errors.New("concurrent values")
	errLeftOut      = errors.New("not everything can be carried over")
)

// exitCode maps an error to the code that scripts see.
func exitCode(err error) int {
	var usage usageError
	var problem *client.Problem
	var network *net.OpError
	var command commandError
	switch {
	case err == nil:
		return exitDone
	case errors.As(err, &command):
		return command.code()
	case errors.Is(err, client.ErrLocked), errors.Is(err, client.ErrLeaseLost), errors.Is(err, client.ErrNoLease):
		return exitPrecondition
	case errors.As(err, &usage), errors.Is(err, client.ErrInvalid):
		return exitUsage
	case errors.Is(err, errUnhealthy), errors.Is(err, errNotConverged), errors.Is(err, errNotSafe), errors.Is(err, errNotForProduction):
		return exitUnhealthy
	case errors.Is(err, errSiblings), errors.Is(err, errLeftOut), errors.Is(err, errTooOld):
		return exitPrecondition
	case errors.As(err, &problem):
		switch problem.Status {
		case http.StatusBadRequest, http.StatusUnprocessableEntity:
			return exitUsage
		case http.StatusConflict, http.StatusPreconditionFailed:
			return exitPrecondition
		case http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests:
			return exitDenied
		}
		return exitFailed
	case errors.As(err, &network) && network.Op == "listen":
		return exitFailed // an address of this process, not of a node that it calls
	case errors.Is(err, client.ErrUnreachable), errors.As(err, &network), errors.Is(err, context.DeadlineExceeded):
		return exitUnreachable
	default:
		return exitFailed
	}
}

// connectionHint says which flag mends a wrong address, an error of TLS or missing credentials; empty for other errors.
func connectionHint(err error, secured bool) string {
	switch text := err.Error(); {
	case !errors.As(err, new(*client.Error)):
	case strings.Contains(text, "remote error: tls:"):
		return "Is this the node's port for clients? That is 4700 by default; 4701 is for other nodes."
	case strings.Contains(text, ":443: "):
		return "An endpoint without a port means 443. A node serves clients on 4700 by default."
	case errors.Is(err, syscall.ECONNREFUSED):
		return "Nothing listens there. Start the node, or name another with --endpoint or $" + endpointEnv + "."
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "Name a directory that has this cluster's ca.crt with --certs-dir or $" + certsEnv + "."
	case errors.As(err, new(x509.HostnameError)):
		return "Use one of the certificate's hosts as --endpoint, or add this one with starling cert node --renew NAME=HOST,..."
	case errors.Is(err, http.ErrSchemeMismatch):
		return "The node runs without TLS: use http://, and give no certificates or credentials."
	case exitCode(err) == exitDenied && !secured:
		return "The cluster is secure: give --certs-dir with your certificate, or with ca.crt and a token in $" + tokenEnv + "."
	}
	return ""
}

// message is an error's text without the names of packages that its parts
// begin with, and without control characters but ends of lines.
func message(err error) string {
	text := err.Error()
	for _, prefix := range []string{"client: ", "load: ", "config: ", "node: "} {
		text = strings.ReplaceAll(strings.TrimPrefix(text, prefix), ": "+prefix, ": ")
	}
	lines := strings.Split(text, "\n")
	for i := range lines {
		lines[i] = printable(lines[i])
	}
	return strings.Join(lines, "\n")
}
