package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// errSignal is why a command ended in the usual way.
var errSignal = errors.New("ended by a signal")

// endAtSignal ends the context at the first SIGTERM or SIGINT, after a call of
// asked. The second signal ends the process, whatever it is doing.
func endAtSignal(parent context.Context, asked func()) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)
	go func() { // until the command ends
		defer signal.Stop(signals)
		defer cancel(errSignal)
		select {
		case <-signals:
		case <-parent.Done():
			return
		}
		asked()
		cancel(errSignal)
		select {
		case <-signals:
			os.Exit(exitFailed)
		case <-parent.Done():
		}
	}()
	return ctx
}

// catchHangups keeps the process alive at SIGHUP, and when whoever reads its standard output
// goes away: the write fails instead.
func catchHangups() chan os.Signal {
	signal.Ignore(syscall.SIGPIPE)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	return signals
}

// onEach calls do at each of the signals, until stop is called.
func onEach(signals chan os.Signal, do func()) (stop func()) {
	var calls sync.WaitGroup
	calls.Go(func() {
		for range signals {
			do()
		}
	})
	return func() {
		signal.Stop(signals)
		close(signals)
		calls.Wait()
	}
}
