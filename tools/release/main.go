package main

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	summary = "Leaderless, eventually consistent key-value store"
	license = "Apache-2.0"
)

// release holds the parameters of the release that is being built.
type release struct {
	version string // semantic version without the leading v
	commit  string
	time    time.Time
	out     string // output directory
	scratch string
}

func main() {
	log.SetFlags(0)
	out := flag.String("out", "dist", "`directory` to create")
	version := flag.String("version", "",
		"version such as v1.2.3 (default: the commit's tag, or a version derived from its time and hash)")
	platforms := flag.String("platforms", "", "comma-separated platforms such as linux/amd64 (default: all)")
	flag.Parse()

	if err := run(*out, *version, cmp.Or(*platforms, "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64")); err != nil {
		log.Fatal("release: ", err)
	}
}

func run(out, version, platforms string) (err error) {
	r := &release{out: out}
	if err := r.identify(version); err != nil {
		return err
	}
	if err := os.Mkdir(out, 0o755); err != nil {
		return err
	}
	if r.scratch, err = os.MkdirTemp("", "starling-release"); err != nil {
		return err
	}
	defer os.RemoveAll(r.scratch)

	var linux []*binary
	for platform := range strings.SplitSeq(platforms, ",") {
		log.Printf("building %s for %s", r.version, platform)
		b, err := r.build(platform)
		if err != nil {
			return err
		}
		if err := errors.Join(r.archive(b), r.billOfMaterials(b)); err != nil {
			return err
		}
		if b.os == "linux" {
			linux = append(linux, b)
			if err := errors.Join(r.pack(b, "deb"), r.pack(b, "rpm")); err != nil {
				return err
			}
		}
	}

	if err := errors.Join(r.image(linux), r.chart()); err != nil {
		return err
	}
	return r.checksums()
}

// validVersion matches versions that are valid for dpkg, rpm, Helm and image tags alike.
var validVersion = regexp.MustCompile(`^\d+\.\d+\.\d+(-[0-9A-Za-z.]+)?$`)

// identify sets the commit, time and version of r. If version is empty, it is derived from git.
func (r *release) identify(version string) error {
	commit, err1 := output("git", "rev-parse", "HEAD")
	timestamp, err2 := output("git", "show", "--no-patch", "--no-show-signature", "--format=%ct")
	tags, err3 := output("git", "-c", "versionsort.suffix=-", "tag",
		"--points-at=HEAD", "--sort=-version:refname", "--list", "v*")
	changes, err4 := output("git", "status", "--porcelain")
	if err := cmp.Or(err1, err2, err3, err4); err != nil {
		return err
	}

	seconds, err := strconv.ParseInt(timestamp, 10, 64)
	if err != nil {
		return err
	}

	r.commit, r.time = commit, time.Unix(seconds, 0).UTC()

	tag, _, _ := strings.Cut(tags, "\n")
	untagged := fmt.Sprintf("0.0.0-%s.g%.7s", r.time.Format("20060102150405"), commit)
	if changes != "" {
		tag, untagged = "", untagged+".dirty"
	}

	r.version = strings.TrimPrefix(cmp.Or(version, tag, untagged), "v")
	if !validVersion.MatchString(r.version) {
		return fmt.Errorf("invalid version %q: use a form such as v1.2.3 or v1.2.3-rc.1", r.version)
	}
	return nil
}

// path returns the output path of the artifact for b with the given extension.
func (r *release) path(b *binary, extension string) string {
	return filepath.Join(r.out, fmt.Sprintf("starling_%s_%s_%s.%s", r.version, b.os, b.arch, extension))
}

// checksums writes SHA256SUMS in the format of "sha256sum -c", and also prints it.
func (r *release) checksums() error {
	results, err := readTree(r.out, "")
	if err != nil {
		return err
	}

	var sums []byte
	for _, f := range results {
		sums = fmt.Appendf(sums, "%x  %s\n", sha256.Sum256(f.data), f.name)
	}

	fmt.Printf("%s", sums)
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), sums, 0o644)
}

// output runs a command and returns its standard output, trimmed of white space.
func output(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Stderr = os.Stderr
	text, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w", cmd, err)
	}
	return strings.TrimSpace(string(text)), nil
}
