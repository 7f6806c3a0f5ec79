package main

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// pack builds a package for b. format is "deb" or "rpm".
func (r *release) pack(b *binary, format string) error {
	contents, err := r.contents(b)
	if err != nil {
		return err
	}

	info := &nfpm.Info{
		Name:        "starling",
		Version:     r.version,
		Arch:        b.arch,
		Platform:    b.os,
		MTime:       r.time,
		Section:     "database",
		Priority:    "optional",
		Maintainer:  "The Starling authors",
		License:     license,
		Description: summary + "\nOne static binary is the server, its client, its admin tool and its console.",
		Overridables: nfpm.Overridables{
			Contents:   contents,
			Depends:    map[string][]string{"deb": {"passwd"}, "rpm": {"/usr/sbin/useradd"}}[format],
			Recommends: []string{"ca-certificates", "logrotate"},
			Scripts: nfpm.Scripts{
				PreInstall:  "deploy/packages/preinstall.sh",
				PostInstall: "deploy/packages/postinstall.sh",
				PreRemove:   "deploy/packages/preremove.sh",
				PostRemove:  "deploy/packages/postremove.sh",
			},
			RPM: nfpm.RPM{BuildHost: "localhost"}, // the default would be the build machine's host name
		},
	}

	packager, err := nfpm.Get(format)
	if err != nil {
		return err
	}

	f, err := os.Create(r.path(b, format))
	if err != nil {
		return err
	}
	return errors.Join(packager.Package(nfpm.WithDefaults(info), f), f.Close())
}

// contents puts the files of a package into the scratch directory, where nfpm reads them.
func (r *release) contents(b *binary) (contents files.Contents, err error) {
	const doc = "/usr/share/doc/starling"
	all := []file{
		{name: "/usr/bin/starling", mode: 0o755, data: b.data},
		{name: doc + "/copyright", mode: 0o644, data: b.licenses},
	}

	sources := []struct{ from, to string }{
		{"deploy/packages/starling.service", "/usr/lib/systemd/system/starling.service"},
		{"deploy/packages/starling.yaml", "/etc/starling/starling.yaml"},
		{"deploy/packages/logrotate", "/etc/logrotate.d/starling"},
		{"CHANGELOG.md", doc + "/CHANGELOG.md"},
		{"docs", doc + "/docs"},
	}
	for _, f := range sources {
		tree, err := readTree(f.from, f.to)
		if err != nil {
			return nil, err
		}
		all = append(all, tree...)
	}

	for i, f := range all {
		c := &files.Content{
			Source:      filepath.Join(r.scratch, fmt.Sprint(i)),
			Destination: f.name,
			FileInfo:    &files.ContentFileInfo{Mode: f.mode, MTime: r.time},
		}

		if strings.HasPrefix(f.name, "/etc/") {
			c.Type = files.TypeConfigNoReplace
		}
		if err := os.WriteFile(c.Source, f.data, 0o600); err != nil {
			return nil, err
		}

		// rpm removes only the directories that a package lists.
		if dir := path.Dir(f.name); strings.Contains(dir, "/starling") && !contents.ContainsDestination(dir) {
			contents = append(contents, &files.Content{
				Destination: dir,
				Type:        files.TypeDir,
				FileInfo:    &files.ContentFileInfo{Mode: 0o755, MTime: r.time},
			})
		}
		contents = append(contents, c)
	}

	return contents, nil
}
