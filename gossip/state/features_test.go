package state

import (
	"encoding/hex"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"starling/store/bucket"
)

// These features exist only in tests.
var (
	permanentFeature = DefineFeature(Definition{Number: 63, Name: "permanent", Permanent: true})
	optionalFeature  = DefineFeature(Definition{Number: 64, Name: "optional"})
)

func having(n byte, f Features) Member {
	r := member(n)
	r.Features = f
	return r
}

func TestFeatureRequiresSupportFromAllMembers(t *testing.T) {
	for s, want := range map[Lifecycle]error{
		Joining: ErrFeatureOff,
		Active:  ErrFeatureOff,
		Leaving: ErrFeatureOff,
		Removed: nil,
	} {
		old := having(2, optionalFeature)
		old.State = s
		m := Map{}.With(having(1, Supported())).With(old)
		if _, err := m.Require(permanentFeature); !errors.Is(err, want) {
			t.Errorf("a member without it is %v: got %v, want %v", s, err, want)
		}
		if err := m.CheckFeatures(optionalFeature); err != nil {
			t.Errorf("a feature that both have: %v", err)
		}
	}
}

func TestDowngradeDisablesOnlyOptionalFeatures(t *testing.T) {
	m, err := Map{}.With(having(1, Supported())).Require(permanentFeature)
	if err != nil {
		t.Fatal(err)
	}

	older := having(1, 0)
	older.Version++
	m = mustMerge(t, Map{}.With(older), m)
	if m.MembersLacking(permanentFeature) != nil ||
		!slices.Equal(m.MembersLacking(optionalFeature), []string{older.Name}) {
		t.Errorf("%v lack the required feature, %v the other",
			m.MembersLacking(permanentFeature), m.MembersLacking(optionalFeature))
	}
}

func TestMapsOfLaterReleases(t *testing.T) {
	const later Features = 1 << 40
	m := Map{Settings: settings()}.With(having(1, Supported()|later))
	if _, err := Decode(m.Append(nil)); err != nil {
		t.Fatalf("a feature that is only announced: %v", err)
	}

	m.Required = later
	m.Buckets = bucket.Registry{bucket.Record{Name: "b"}.Declare(bucket.Properties{Mode: 200}, id(1))}
	_, err := Decode(m.Append(nil))
	if !errors.Is(err, ErrNewerRelease) || !strings.Contains(err.Error(), "feature 41") {
		t.Errorf("a feature that is required: %v", err)
	}
}

func TestFeatureBitsAreStable(t *testing.T) {
	if names := (permanentFeature | optionalFeature | 1<<40).String(); names != "feature 41, permanent, optional" {
		t.Errorf("the names are %s", names)
	}
	m := Map{Required: 1}.With(having(1, 2))
	if got := hex.EncodeToString(m.Append(nil)); !strings.HasSuffix(got, "900102"+"2001") {
		t.Errorf("the encoding has changed: %s", got)
	}
}

func TestFeaturesAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../docs/operate/upgrades.md")
	if err != nil {
		t.Fatal(err)
	}

	for f := range (Supported() &^ (permanentFeature | optionalFeature)).All() {
		permanent := map[bool]string{true: "yes", false: "no"}[f.IsPermanent()]
		row := fmt.Sprintf(`\| %d \| .%v. \|.*\| %s \|`, bits.Len64(uint64(f)), f, permanent)
		if !regexp.MustCompile(row).Match(page) {
			t.Errorf("docs/operate/upgrades.md lacks the row %s", row)
		}
	}
}
