package main

import (
	"bytes"
	"crypto/sha256"
	"debug/buildinfo"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

// binary is the starling executable for one platform.
type binary struct {
	os, arch   string
	data       []byte
	components []component
	licenses   []byte
}

func (r *release) build(platform string) (*binary, error) {
	b := new(binary)
	path := filepath.Join(r.scratch, "starling")
	b.os, b.arch, _ = strings.Cut(platform, "/")

	// Without -buildvcs=false the binary would depend on the kind of checkout, and on the tags in
	// it.
	_, err := output("env", "GOOS="+b.os, "GOARCH="+b.arch, "CGO_ENABLED=0",
		"GOAMD64=v1", "GOARM64=v8.0", "GOFLAGS=-mod=readonly", "GOWORK=off",
		"go", "build", "-trimpath", "-buildvcs=false", "-o", path,
		"-ldflags", "-w -X starling/cmd/internal/cli.release=v"+r.version, "./cmd/starling")
	if err != nil {
		return nil, err
	}
	if b.data, err = os.ReadFile(path); err != nil {
		return nil, err
	}

	if b.components, err = components(path); err != nil {
		return nil, err
	}

	b.licenses, err = licenses(b.components)
	return b, err
}

// component is a third-party dependency that is included in a binary.
type component struct {
	kind          string // the type of its package URL
	name, version string
	dir           string // the directory that contains its license
}

// components lists the Go modules linked into a binary and the JavaScript libraries of the console.
func components(path string) (all []component, err error) {
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		return nil, err
	}

	// The client is a separate module, but it is part of Starling and has the same license.
	info.Deps = slices.DeleteFunc(info.Deps, func(m *debug.Module) bool {
		return m.Path == info.Main.Path+"/client"
	})
	args := []string{"list", "-m", "-f", "{{.Dir}}"}
	for _, m := range info.Deps {
		args = append(args, m.Path)
	}

	dirs, err := output("go", args...)
	if err != nil {
		return nil, err
	}

	for i, dir := range strings.Split(dirs, "\n") {
		m := info.Deps[i]
		all = append(all, component{"golang", m.Path, m.Version, dir})
		// Use this module's copy of the Go license, because some Go installations omit it.
		if m.Path == "golang.org/x/sys" {
			all = append(all, component{"golang", "stdlib", strings.TrimPrefix(info.GoVersion, "go"), dir})
		}
	}

	vendored, err := filepath.Glob("server/console/assets/*-[0-9]*")
	for _, dir := range vendored {
		name, version, _ := strings.Cut(filepath.Base(dir), "-")
		all = append(all, component{"npm", name, version, dir})
	}

	return all, err
}

var licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)`)

// licenses concatenates the licenses of Starling and the components. It returns an error if a
// component has no license file.
func licenses(components []component) ([]byte, error) {
	text, err := os.ReadFile("LICENSE")
	if err != nil {
		return nil, err
	}

	for _, c := range components {
		entries, err := os.ReadDir(c.dir)
		if err != nil {
			return nil, err
		}

		entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool {
			return e.IsDir() || !licenseFile.MatchString(e.Name())
		})
		if len(entries) == 0 {
			return nil, fmt.Errorf("%s has no license in %s", c.name, c.dir)
		}

		for _, e := range entries {
			terms, err := os.ReadFile(filepath.Join(c.dir, e.Name()))
			if err != nil {
				return nil, err
			}
			text = fmt.Appendf(text, "\n\n==== %s %s: %s\n\n%s", c.name, c.version, e.Name(), terms)
		}
	}

	return text, nil
}

// billOfMaterials writes the components of a binary as CycloneDX.
func (r *release) billOfMaterials(b *binary) error {
	var components []cdx.Component
	for _, c := range b.components {
		purl := "pkg:" + c.kind + "/" + c.name + "@" + url.QueryEscape(c.version)
		components = append(components, cdx.Component{
			Type:       cdx.ComponentTypeLibrary,
			BOMRef:     purl,
			PackageURL: purl,
			Name:       c.name,
			Version:    c.version,
		})
	}

	bom := cdx.NewBOM()
	bom.Components = &components
	bom.Metadata = &cdx.Metadata{
		Timestamp: r.time.Format(time.RFC3339),
		Component: &cdx.Component{
			Type:        cdx.ComponentTypeApplication,
			Name:        "starling",
			Version:     r.version,
			Description: summary,
			Licenses:    &cdx.Licenses{{License: &cdx.License{ID: license}}},
			Hashes: &[]cdx.Hash{{
				Algorithm: cdx.HashAlgoSHA256,
				Value:     fmt.Sprintf("%x", sha256.Sum256(b.data)),
			}},
		},
	}

	var text bytes.Buffer
	err := cdx.NewBOMEncoder(&text, cdx.BOMFileFormatJSON).SetPretty(true).EncodeVersion(bom, cdx.SpecVersion1_6)
	if err != nil {
		return err
	}
	return os.WriteFile(r.path(b, "cdx.json"), text.Bytes(), 0o644)
}
