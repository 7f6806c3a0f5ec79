package clustercmd

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"starling/client/admin"
)

// Node names may contain any text, and need not be unique.
func TestDiagFolderNamesAreSafeAndUnique(t *testing.T) {
	var members []admin.Member
	for _, name := range []string{"n1", "../a b\x1b/..", "n1", ".."} {
		members = append(members, admin.Member{Name: name, ID: "7"})
	}

	want := []string{"nodes/n1/", "nodes/_a_b__../", "nodes/n1-7/", "nodes/_/"}
	if got := assignFolders(members); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestDiagOmitsTheNamesOfLostKeys(t *testing.T) {
	findings, err := os.ReadFile("../../../server/health/diagnosis/testdata/findings.txt")
	if err != nil || !bytes.Contains(findings, []byte("carts/ada")) {
		t.Fatalf("the examples of findings name no lost key (error: %v)", err)
	}

	var archive bytes.Buffer
	d := newDiagArchive(&archive)
	d.addJSON("doctor.json", strings.Split(string(findings), "\n"), nil)
	if err := d.close(); err != nil {
		t.Fatal(err)
	}

	files, err := gzip.NewReader(&archive)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(files)
	if err != nil || bytes.Contains(text, []byte("carts/ada")) ||
		!bytes.Contains(text, []byte("All other keys are served. The log of")) {
		t.Errorf("the archive has a key's name, or lacks the rest of its finding (error: %v)", err)
	}
}
