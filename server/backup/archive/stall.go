package archive

// This file ends downloads that make no progress. A download has no other time limit, because a
// large file on a slow link is not a fault.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// MaxStall is how long a download may receive no data, unless [WithStallLimit] sets another limit.
// The S3 client waits equally long for the header of a response.
const MaxStall = time.Minute

// errStalled indicates that a download has exceeded its stall limit.
var errStalled = errors.New("no data was received")

type stallLimitKey struct{}

// WithStallLimit returns a context in which a download from S3 fails with [ErrUndeliverable] if it
// receives no data for the duration limit while another file can be read within that time. If the
// other file is slow too, the download is retried with [MaxStall]. Reads from a directory target
// cannot be interrupted.
//
// A caller that sets a limit below MaxStall must not mark a file as damaged because of that error.
func WithStallLimit(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, stallLimitKey{}, limit)
}

func stallLimit(ctx context.Context) time.Duration {
	if limit, ok := ctx.Value(stallLimitKey{}).(time.Duration); ok {
		return limit
	}
	return MaxStall
}

// download reads up to maxBytes from the body that open returns. It fails with errStalled if the
// stall limit of ctx passes without any data.
func download(
	ctx context.Context, maxBytes int, open func(context.Context) (io.ReadCloser, error),
) (content []byte, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	limit := stallLimit(ctx)
	watchdog := time.AfterFunc(limit, func() { cancel(errStalled) })
	defer watchdog.Stop()

	body, err := open(ctx)
	if err == nil {
		content, err = io.ReadAll(progressReader{
			io.LimitReader(body, int64(maxBytes)), func() { watchdog.Reset(limit) },
		})
		_ = body.Close() // The read has reported any errors.
	}
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		err = fmt.Errorf("%w for %v", errStalled, limit)
	}

	return content, err
}

// progressReader calls onData after each read that returns data.
type progressReader struct {
	reader io.Reader
	onData func()
}

func (r progressReader) Read(p []byte) (int, error) {
	n, err := r.reader.Read(p)
	if n > 0 {
		r.onData()
	}
	return n, err
}
