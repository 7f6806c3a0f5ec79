package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"
)

// s3 implements storage under a prefix in an S3 bucket.
type s3 struct {
	client         *minio.Client
	transport      *http.Transport
	bucket, prefix string
	encryption     encrypt.ServerSide // nil if server-side encryption is not requested
	storageClass   string
	// listsVersions is set by [Archive.switchToVersionListing].
	listsVersions atomic.Bool
}

// openS3 opens a location of the form BUCKET/PREFIX. It performs no network I/O.
func openS3(c Config, location string) (storage, error) {
	endpoint, err := url.Parse(c.S3Endpoint)
	if err != nil {
		return nil, err
	}

	creds, err := chooseS3Credentials(c.S3CredentialsFile)
	if err != nil {
		return nil, err
	}

	s := &s3{storageClass: c.S3StorageClass}
	secure := endpoint.Scheme == "https"
	s.bucket, s.prefix, _ = strings.Cut(location, "/")
	if s.transport, err = minio.DefaultTransport(secure); err != nil {
		return nil, err
	}
	if file := cmp.Or(c.S3CAFile, os.Getenv("AWS_CA_BUNDLE")); file != "" && secure {
		if s.transport.TLSClientConfig.RootCAs, err = loadAuthorities(file); err != nil {
			return nil, err
		}
	}
	if s.encryption, err = parseEncryption(c.S3Encryption); err != nil {
		return nil, err
	}

	// Disable the S3 client's retries. Archive.Retry handles them, and also covers interrupted
	// downloads.
	s.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds:      creds,
		Secure:     secure,
		Region:     c.S3Region,
		Transport:  cmp.Or[http.RoundTripper](c.S3Transport, s.transport),
		MaxRetries: 1,
	})

	return s, err
}

// chooseS3Credentials selects the file if there is one, otherwise the keys in the environment, and
// otherwise the machine's IAM role. It does not use [credentials.Chain], which hides a failure to
// renew the role's keys and sends the request unsigned. S3 then denies access, which ends the job.
func chooseS3Credentials(file string) (*credentials.Credentials, error) {
	if file != "" {
		creds := credentials.NewFileAWSCredentials(file, "default")
		// Do not return the parser's error, because it quotes the contents of the credentials file.
		if v, err := creds.GetWithContext(nil); err != nil || v.SecretAccessKey == "" {
			return nil, fmt.Errorf(
				"%s must be readable and contain aws_access_key_id and aws_secret_access_key under [default]",
				file)
		}
		return creds, nil
	}

	creds := credentials.NewEnvAWS()
	switch v, err := creds.GetWithContext(nil); {
	case err != nil:
		return nil, err
	case v.AccessKeyID == "" && v.SecretAccessKey == "":
		return credentials.New(&iamRole{}), nil
	case v.AccessKeyID == "" || v.SecretAccessKey == "":
		return nil, errors.New("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together")
	}

	return creds, nil
}

// iamRole provides the keys of the machine's IAM role. Its errors name the role, because they would
// otherwise look like errors from the S3 server.
type iamRole struct{ credentials.IAM }

// RetrieveWithCredContext implements [credentials.Provider].
func (r *iamRole) RetrieveWithCredContext(c *credentials.CredContext) (credentials.Value, error) {
	v, err := r.IAM.RetrieveWithCredContext(c)
	if err != nil {
		return v, fmt.Errorf("get the keys of the machine's IAM role: %w "+
			"(if the machine has no role, set backup_s3_credentials_file)", err)
	}
	return v, nil
}

// loadAuthorities returns the system's certificate authorities together with those in a PEM file.
func loadAuthorities(file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read the S3 server's certificate authority: %w", err)
	}

	pool, err := x509.SystemCertPool()
	if err != nil { // The file is enough on a machine without authorities of its own.
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s must contain the certificate of the S3 server's authority in PEM format", file)
	}
	return pool, nil
}

// parseEncryption converts [Config.S3Encryption].
func parseEncryption(setting string) (encrypt.ServerSide, error) {
	switch key, isKMS := strings.CutPrefix(setting, "aws:kms"); {
	case isKMS:
		return encrypt.NewSSEKMS(strings.TrimPrefix(key, ":"), nil)
	case setting != "":
		return encrypt.NewSSE(), nil
	}
	return nil, nil
}

func (s *s3) put(ctx context.Context, name string, content []byte) error {
	// Every S3-compatible server verifies Content-MD5, and buckets with object lock require a
	// checksum. Multipart is disabled because a canceled upload waits up to 60 s for its abort.
	o := minio.PutObjectOptions{
		DisableMultipart:     true,
		SendContentMd5:       true,
		DisableContentSha256: true,
		ServerSideEncryption: s.encryption,
	}

	if strings.HasSuffix(name, parts.suffix) {
		o.StorageClass = s.storageClass
	}

	_, err := s.client.PutObject(ctx, s.bucket, path.Join(s.prefix, name),
		bytes.NewReader(content), int64(len(content)), o)
	switch r := minio.ToErrorResponse(err); {
	case r.Code == minio.AccessDenied:
		return fmt.Errorf(
			"%w (the credentials must allow uploads, and backup_s3_sse must match any encryption that the "+
				"bucket's policy requires)",
			classify(err))
	case r.Code == "InvalidStorageClass":
		return fmt.Errorf("%w (backup_s3_storage_class is %s)", err, s.storageClass)
	case r.StatusCode == http.StatusNotImplemented && s.encryption != nil:
		return fmt.Errorf("%w (the server may not support backup_s3_sse)", err)
	}

	return classify(err)
}

func (s *s3) get(ctx context.Context, name string, limit int) ([]byte, error) {
	var o minio.GetObjectOptions
	if limit != noLimit {
		o.Set("Range", fmt.Sprintf("bytes=0-%d", limit-1))
	}

	content, err := download(ctx, limit, func(ctx context.Context) (io.ReadCloser, error) {
		// Core returns the plain response body. A minio.Object can truncate a download silently.
		body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, path.Join(s.prefix, name), o)
		return body, err
	})
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return nil, nil // The file is empty.
	}

	return content, classify(err)
}

func (s *s3) list(ctx context.Context, folder string) (map[string]int64, error) {
	return s.listWith(ctx, folder, s.listsVersions.Load())
}

func (s *s3) listWith(ctx context.Context, folder string, versions bool) (map[string]int64, error) {
	sizes := map[string]int64{}
	prefix := path.Join(s.prefix, folder) + "/"
	options := minio.ListObjectsOptions{Prefix: prefix, WithVersions: versions}
	for o := range s.client.ListObjectsIter(ctx, s.bucket, options) {
		if o.Err != nil {
			return nil, classify(o.Err)
		}
		if isCurrent := !versions || o.IsLatest && !o.IsDeleteMarker; isCurrent && !strings.HasSuffix(o.Key, "/") {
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
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf(
			"%w; set backup_s3_ca_file to the certificate of the authority that signed the S3 server's certificate",
			err)
	case errors.As(err, new(*tls.CertificateVerificationError)), r.StatusCode == http.StatusNotImplemented:
		return err
	case r.Code == minio.NoSuchKey:
		return fs.ErrNotExist
	case r.Code == "InvalidObjectState":
		return errArchived
	// MinIO reports a damaged object as SlowDownRead, which therefore must not count as throttling.
	case r.Code == "SlowDown" || r.StatusCode == http.StatusTooManyRequests:
		return fmt.Errorf("%w: %w", errThrottled, err)
	case r.Code == minio.AccessDenied:
		return fmt.Errorf("%w: %w", fs.ErrPermission, err)
	case r.StatusCode/100 == 4 && r.Code != "RequestTimeout" && r.Code != "BadDigest":
		return err
	}

	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}
