package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
)

// ErrSignal is the cause of a context that was canceled by SIGTERM or SIGINT.
var ErrSignal = errors.New("interrupted by a signal")

// CancelOnSignal returns a context that is canceled at the first SIGTERM or SIGINT, after onSignal
// has been called. A second signal exits the process immediately.
func CancelOnSignal(parent context.Context, onSignal func()) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)

	go func() { // runs until parent is done
		defer signal.Stop(signals)
		defer cancel(ErrSignal)

		select {
		case <-signals:
		case <-parent.Done():
			return
		}

		onSignal()
		cancel(ErrSignal)
		select {
		case <-signals:
			os.Exit(ExitFailed)
		case <-parent.Done():
		}
	}()

	return ctx
}
