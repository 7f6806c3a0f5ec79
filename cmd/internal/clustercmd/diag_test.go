package clustercmd

import (
	"slices"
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
