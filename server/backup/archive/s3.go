package archive

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// s3 implements storage under a prefix in an S3 bucket.
type s3 struct {
	client         *minio.Client
	transport      *http.Transport
	bucket, prefix string
}

// openS3 opens a location of the form BUCKET/PREFIX. It performs no network I/O.
func openS3(c Config, location string) (storage, error) {
	endpoint, err := url.Parse(c.S3Endpoint)
	if err != nil {
		return nil, err
	}
	creds := credentials.NewChainCredentials([]credentials.Provider{&credentials.EnvAWS{}, &credentials.IAM{}})
	if c.S3CredentialsFile != "" {
		creds = credentials.NewFileAWSCredentials(c.S3CredentialsFile, "default")
		// Do not return the parser's error, because it quotes the contents of the credentials file.
		if v, err := creds.GetWithContext(nil); err != nil || v.SecretAccessKey == "" {
			return nil, fmt.Errorf("%s must be readable and contain aws_access_key_id and aws_secret_access_key under [default]", c.S3CredentialsFile)
		}
	}
	s, secure := new(s3), endpoint.Scheme == "https"
	s.bucket, s.prefix, _ = strings.Cut(location, "/")
	if s.transport, err = minio.DefaultTransport(secure); err != nil {
		return nil, err
	}
	// Disable the S3 client's retries. Archive.Retry handles them, and also covers interrupted
	// downloads.
	s.client, err = minio.New(endpoint.Host, &minio.Options{Creds: creds, Secure: secure, Region: c.S3Region, Transport: s.transport, MaxRetries: 1})
	return s, err
}

func (s *s3) put(ctx context.Context, name string, content []byte) error {
	// Every S3-compatible server verifies Content-MD5, and buckets with object lock require a
	// checksum.
	_, err := s.client.PutObject(ctx, s.bucket, path.Join(s.prefix, name), bytes.NewReader(content), int64(len(content)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
	return classify(err)
}

func (s *s3) get(ctx context.Context, name string, limit int) ([]byte, error) {
	var o minio.GetObjectOptions
	if limit != noLimit {
		o.Set("Range", fmt.Sprintf("bytes=0-%d", limit-1))
	}
	body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, path.Join(s.prefix, name), o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return nil, nil // The file is empty.
	} else if err != nil {
		return nil, classify(err)
	}
	defer func() { _ = body.Close() }() // The read below reports any errors.
	content, err := io.ReadAll(io.LimitReader(body, int64(limit)))
	return content, classify(err)
}

func (s *s3) list(ctx context.Context, folder string) (map[string]int64, error) {
	sizes, prefix := map[string]int64{}, path.Join(s.prefix, folder)+"/"
	for o := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		if o.Err != nil {
			return nil, classify(o.Err)
		}
		if !strings.HasSuffix(o.Key, "/") {
			sizes[strings.TrimPrefix(o.Key, prefix)] = o.Size
		}
	}
	// The iterator stops silently if ctx ends. Return the error, so that a prune does not act on a
	// partial listing.
	return sizes, classify(ctx.Err())
}

func (s *s3) remove(ctx context.Context, name string) error {
	err := s.client.RemoveObject(ctx, s.bucket, path.Join(s.prefix, name), minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return classify(err)
}

func (s *s3) close() { s.transport.CloseIdleConnections() }

// classify wraps transient errors in ErrUnavailable. Every error is considered transient unless the
// server rejected the request.
func classify(err error) error {
	switch r := minio.ToErrorResponse(err); {
	case err == nil:
		return nil
	case r.Code == minio.NoSuchKey:
		return fs.ErrNotExist
	case r.StatusCode/100 == 4 && r.StatusCode != http.StatusTooManyRequests && r.Code != "RequestTimeout" && r.Code != "BadDigest":
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}
