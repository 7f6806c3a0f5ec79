package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// file is an entry of an archive or a package. The name of a directory ends in a slash.
type file struct {
	name  string
	mode  os.FileMode
	data  []byte
	owner int
}

// readTree reads the file or directory tree at from, in sorted order, and returns its files with
// paths under name. It follows symbolic links and skips hidden files.
func readTree(from, name string) (all []file, err error) {
	if info, err := os.Stat(from); err != nil || !info.IsDir() {
		data, err := os.ReadFile(from)
		return []file{{name: name, mode: 0o644, data: data}}, err
	}

	entries, err := os.ReadDir(from)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") {
			continue
		}
		below, err := readTree(filepath.Join(from, e.Name()), path.Join(name, e.Name()))
		if err != nil {
			return nil, err
		}
		all = append(all, below...)
	}

	return all, err
}

func (r *release) writeTar(w io.Writer, files []file) error {
	t := tar.NewWriter(w)
	for _, f := range files {
		header := &tar.Header{
			Name:    f.name,
			Mode:    int64(f.mode),
			Size:    int64(len(f.data)),
			Uid:     f.owner,
			Gid:     f.owner,
			ModTime: r.time,
		}

		if err := t.WriteHeader(header); err != nil {
			return err
		}
		if _, err := t.Write(f.data); err != nil {
			return err
		}
	}

	return t.Close()
}

// saveTar writes an archive, which is compressed if its name ends in gz.
func (r *release) saveTar(name string, files []file) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	if !strings.HasSuffix(name, "gz") {
		return errors.Join(r.writeTar(f, files), f.Close())
	}

	z := gzip.NewWriter(f)
	return errors.Join(r.writeTar(z, files), z.Close(), f.Close())
}

// archive writes the tar.gz download that contains b and its licenses.
func (r *release) archive(b *binary) error {
	return r.saveTar(r.path(b, "tar.gz"), []file{
		{name: "starling", mode: 0o755, data: b.data},
		{name: "LICENSES", mode: 0o644, data: b.licenses},
	})
}

// chart packages the Helm chart in deploy/helm with the release's version.
func (r *release) chart() error {
	files, err := readTree("deploy/helm", "starling")
	if err != nil {
		return err
	}

	for i, f := range files {
		if f.name == "starling/Chart.yaml" {
			files[i].data = bytes.ReplaceAll(f.data, []byte(": 0.0.0\n"), []byte(": "+r.version+"\n"))
		}
	}
	return r.saveTar(filepath.Join(r.out, "starling-"+r.version+".tgz"), files)
}
