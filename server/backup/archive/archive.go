package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/zstd"
)

var (
	// ErrNotAllowed: the target is not within [Config.Targets].
	ErrNotAllowed = errors.New("this node does not allow that target")
	// ErrUnavailable: the storage did not answer, or had a fault that may pass.
	ErrUnavailable = errors.New("the storage is unavailable")
	// ErrDamaged follows the name of a file that is not as it was written, and ErrMissing that
	// of one which is gone.
	ErrDamaged, ErrMissing = errors.New("is damaged"), errors.New("is missing")
	// ErrUnreadable follows the name of a file that is intact, but needs another key or release.
	ErrUnreadable = errors.New("cannot be read")
)

// BadFile reports whether an error is the fault of one file, rather than of the storage.
func BadFile(err error) bool {
	return errors.Is(err, ErrDamaged) || errors.Is(err, ErrMissing) || errors.Is(err, ErrUnreadable)
}

// Config says which targets a node may open, and how. It names secrets, and holds none.
type Config struct {
	// Targets are absolute directories, or s3://BUCKET/PREFIX.
	Targets []string
	// KeyFile is empty for no encryption.
	KeyFile string
	// S3Endpoint is a URL. An empty region is asked of the server; without a file the
	// credentials are those of the environment or the machine.
	S3Endpoint, S3Region, S3CredentialsFile string
}

const (
	// callTimeout bounds one call of the storage.
	callTimeout = 2 * time.Minute
	// maxSectionBytes bounds what a section is decompressed to.
	maxSectionBytes = 1 << 30
)

// Archive is an open target. It is safe for concurrent use.
type Archive struct {
	// Retry runs each call of the storage, and may repeat it after [ErrUnavailable]. By default
	// it does not. Set it before concurrent use.
	Retry func(ctx context.Context, call func() error) error

	storage       storage
	keys          []key
	encoder       *zstd.Encoder
	decoder       *zstd.Decoder
	parts         atomic.Int64 // numbers those that are written
	fetched, sent atomic.Int64
}

// Open reads the key and the credentials, and opens a target. Close must follow.
func Open(c Config, target string) (_ *Archive, err error) {
	a := &Archive{Retry: func(_ context.Context, call func() error) error { return call() }}
	if a.keys, err = loadKeys(c.KeyFile); err != nil {
		return nil, err
	}
	a.encoder, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
		zstd.WithEncoderConcurrency(2), zstd.WithWindowSize(1<<20), zstd.WithAllLitEntropyCompression(true))
	if err != nil {
		return nil, err
	}
	if a.decoder, err = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxSectionBytes)); err != nil {
		return nil, err
	}
	if a.storage, err = openStorage(c, target); err != nil {
		return nil, err
	}
	return a, nil
}

// Close gives back connections and descriptors.
func (a *Archive) Close() {
	a.storage.close()
	a.decoder.Close()
}

// Traffic counts the bytes that have come from the target, and gone to it.
func (a *Archive) Traffic() (fetched, sent int64) { return a.fetched.Load(), a.sent.Load() }

func (a *Archive) call(ctx context.Context, doing, name string, call func(context.Context) error) error {
	return a.Retry(ctx, func() error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		if err := call(ctx); err != nil {
			return fmt.Errorf("%s %s: %w", doing, name, err)
		}
		return nil
	})
}

func (a *Archive) put(ctx context.Context, name string, content []byte) error {
	a.sent.Add(int64(len(content)))
	return a.call(ctx, "writing", name, func(ctx context.Context) error { return a.storage.put(ctx, name, content) })
}

func (a *Archive) get(ctx context.Context, name string, limit int) (content []byte, err error) {
	err = a.call(ctx, "reading", name, func(ctx context.Context) (err error) {
		content, err = a.storage.get(ctx, name, limit)
		a.fetched.Add(int64(len(content)))
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s %w", name, ErrMissing)
	}
	return content, err
}

func (a *Archive) list(ctx context.Context, folder string) (sizes map[string]int64, err error) {
	err = a.call(ctx, "listing", folder, func(ctx context.Context) (err error) {
		sizes, err = a.storage.list(ctx, folder)
		return err
	})
	return sizes, err
}

func (a *Archive) remove(ctx context.Context, name string) error {
	return a.call(ctx, "removing", name, func(ctx context.Context) error { return a.storage.remove(ctx, name) })
}

// readHead reads the first section of a file, which is expected within so many bytes.
func (a *Archive) readHead(ctx context.Context, name string, expected int) ([]byte, error) {
	b, err := a.get(ctx, name, expected)
	if err != nil {
		return nil, err
	}
	section, _, ok := cut(b)
	if !ok && expected != whole {
		return a.readHead(ctx, name, whole)
	}
	return a.unseal(section, name, head)
}

// read reads both sections of a file.
func (a *Archive) read(ctx context.Context, name string) (first, second []byte, err error) {
	b, err := a.get(ctx, name, whole)
	if err != nil {
		return nil, nil, err
	}
	first, second, _ = cut(b)
	if first, err = a.unseal(first, name, head); err != nil {
		return nil, nil, err
	}
	second, err = a.unseal(second, name, body)
	return first, second, err
}

// Mark leaves a member's mark in the target, and returns all who have left theirs.
func (a *Archive) Mark(ctx context.Context, member string) (map[string]bool, error) {
	files, err := a.list(ctx, marks.folder)
	if err != nil {
		return nil, err
	}
	marked := map[string]bool{}
	for name := range files {
		marked[strings.TrimSuffix(name, marks.suffix)] = true
	}
	if !marked[member] {
		marked[member], err = true, a.put(ctx, marks.file(member), nil)
	}
	return marked, err
}

// kind is a kind of file.
type kind struct{ folder, suffix string }

var (
	parts     = kind{"parts", ".part"}
	condemned = kind{"parts", ".damaged"}
	manifests = kind{"backups", ".manifest"}
	running   = kind{"runs", ".running"}
	abandoned = kind{"runs", ".abandoned"}
	marks     = kind{"members", ".mark"}
)

// temporarySuffix ends the name of a file that is being written to a directory.
const temporarySuffix = ".tmp"

func (k kind) file(name string) string { return k.folder + "/" + name + k.suffix }
