package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// errSignal is the cause of a context that was canceled by SIGTERM or SIGINT.
var errSignal = errors.New("interrupted by a signal")

// cancelOnSignal returns a context that is canceled at the first SIGTERM or SIGINT, after onSignal
// has been called. A second signal exits the process immediately.
func cancelOnSignal(parent context.Context, onSignal func()) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)

	go func() { // runs until parent is done
		defer signal.Stop(signals)
		defer cancel(errSignal)

		select {
		case <-signals:
		case <-parent.Done():
			return
		}

		onSignal()
		cancel(errSignal)
		select {
		case <-signals:
			os.Exit(exitFailed)
		case <-parent.Done():
		}
	}()

	return ctx
}

// catchHangups returns a channel that receives SIGHUP, which then no longer kills the process. It
// also ignores SIGPIPE, so that writing to a closed standard output fails with an error instead of
// killing the process.
func catchHangups() chan os.Signal {
	signal.Ignore(syscall.SIGPIPE)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	return signals
}

// handleSignals calls fn for each signal received on signals, until stop is called.
func handleSignals(signals chan os.Signal, fn func()) (stop func()) {
	var calls sync.WaitGroup
	calls.Go(func() {
		for range signals {
			fn()
		}
	})

	return func() {
		signal.Stop(signals)
		close(signals)
		calls.Wait()
	}
}
