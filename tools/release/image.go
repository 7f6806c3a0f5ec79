package main

import (
	"encoding/pem"
	"fmt"
	"path/filepath"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// user is the UID and GID that the container runs as.
const user = 65532

// image writes one OCI archive for all architectures, and an archive for "docker load" for each.
// Docker reads the OCI format only with its containerd image store.
func (r *release) image(binaries []*binary) error {
	if len(binaries) == 0 {
		return nil
	}

	var index v1.ImageIndex = empty.Index
	for _, b := range binaries {
		image, err := r.imageOf(b)
		if err != nil {
			return err
		}

		tag, err := name.NewTag("starling:" + r.version)
		if err != nil {
			return err
		}
		if err := tarball.WriteToFile(r.path(b, "docker.tar"), tag, image); err != nil {
			return err
		}

		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add:        image,
			Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: b.os, Architecture: b.arch}},
		})
	}

	names := map[string]string{
		"org.opencontainers.image.ref.name": r.version,
	}

	dir := filepath.Join(r.scratch, "image")
	addendum := mutate.IndexAddendum{Add: index, Descriptor: v1.Descriptor{Annotations: names}}
	if _, err := layout.Write(dir, mutate.AppendManifests(empty.Index, addendum)); err != nil {
		return err
	}

	files, err := readTree(dir, "")
	if err != nil {
		return err
	}
	return r.saveTar(filepath.Join(r.out, "starling_"+r.version+"_oci.tar"), files)
}

func (r *release) imageOf(b *binary) (v1.Image, error) {
	path := filepath.Join(r.scratch, b.arch+".tar.gz")
	if err := r.saveTar(path, rootFS(b)); err != nil {
		return nil, err
	}

	layer, err := tarball.LayerFromFile(path, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}

	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	base, err = mutate.ConfigFile(base, &v1.ConfigFile{
		OS:           b.os,
		Architecture: b.arch,
		Created:      v1.Time{Time: r.time},
		RootFS:       v1.RootFS{Type: "layers"},
		Config: v1.Config{
			User:       fmt.Sprintf("%d:%[1]d", user),
			Entrypoint: []string{"/usr/bin/starling"},
			Cmd:        []string{"serve"},
			// Use a subdirectory, because the volume's root may be owned by root and contain
			// lost+found.
			Env: []string{
				"PATH=/usr/bin",
				"STARLING_DATA_DIR=/var/lib/starling/data",
				"STARLING_HTTP=:4700",
				"STARLING_RPC=:4701",
				"STARLING_GOSSIP=:4702",
			},
			WorkingDir:   "/var/lib/starling",
			Volumes:      map[string]struct{}{"/var/lib/starling": {}},
			ExposedPorts: map[string]struct{}{"4700/tcp": {}, "4701/tcp": {}, "4702/tcp": {}, "4702/udp": {}},
			Healthcheck: &v1.HealthConfig{
				Test:        []string{"CMD", "/usr/bin/starling", "probe"},
				Interval:    5 * time.Second,
				Timeout:     5 * time.Second,
				StartPeriod: time.Minute,
				Retries:     3,
			},
			Labels: map[string]string{
				"org.opencontainers.image.title":       "Starling",
				"org.opencontainers.image.description": summary,
				"org.opencontainers.image.licenses":    license,
				"org.opencontainers.image.version":     r.version,
				"org.opencontainers.image.revision":    r.commit,
			},
		},
	})
	if err != nil {
		return nil, err
	}

	return mutate.Append(base, mutate.Addendum{
		Layer:   layer,
		History: v1.History{Created: v1.Time{Time: r.time}, CreatedBy: "make release"},
	})
}

// rootFS returns all files of the image.
func rootFS(b *binary) (files []file) {
	dirs := []string{
		"etc/", "etc/ssl/", "etc/ssl/certs/", "usr/", "usr/bin/", "var/", "var/backups/", "var/lib/",
	}
	for _, dir := range dirs {
		files = append(files, file{name: dir, mode: 0o755})
	}

	return append(files,
		file{name: "LICENSES", mode: 0o644, data: b.licenses},
		file{name: "etc/group", mode: 0o644, data: fmt.Appendf(nil, "starling:x:%d:\n", user)},
		file{
			name: "etc/passwd",
			mode: 0o644,
			data: fmt.Appendf(nil, "starling:x:%d:%[1]d::/var/lib/starling:/sbin/nologin\n", user),
		},
		file{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, data: publicCAs()},
		file{name: "tmp/", mode: 0o1777},
		file{name: "usr/bin/starling", mode: 0o755, data: b.data},
		// Docker gives a new volume the owner of the directory that it is mounted on.
		file{name: "var/backups/starling/", mode: 0o700, owner: user},
		file{name: "var/lib/starling/", mode: 0o700, owner: user},
	)
}

// publicCAs returns Mozilla's root certificates as PEM, for connections to S3 and trace collectors.
// It omits roots that have trust constraints, because PEM cannot express them.
func publicCAs() (text []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return text
}
