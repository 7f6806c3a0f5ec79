package bucket

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"starling/store/varint"
)

// Limits on the sites of a [Link].
const (
	// MaxSites limits the sites of a link, including this one. Safety does not depend on it.
	MaxSites = 5
	// MaxRemovedSites is the number of removed sites from which a link admits no further site.
	MaxRemovedSites = 1000
	// MaxSiteNameBytes, MaxSiteURLBytes and MaxSiteCABytes limit the fields of a [Site].
	MaxSiteNameBytes, MaxSiteURLBytes, MaxSiteCABytes = 32, 4 << 10, 16 << 10
	// MaxSitesBytes limits the [Sites] that another site sends. It leaves room for concurrent
	// additions.
	MaxSitesBytes = 256 << 10
)

// A Site is one cluster's description of itself in a [Link]. Only that cluster changes it, and the
// other sites relay it. It holds no secret.
type Site struct {
	// ID is the [Link.ID] at that cluster. Revision increases with every change of the description.
	ID, Revision uint64
	Cluster      [16]byte
	// Name is chosen by an operator. Concurrent additions can give two sites the same name.
	Name string
	// URLs holds the site's base URLs, separated by spaces. CAs holds the concatenated DER
	// encodings of the certificates that its nodes are verified against.
	URLs, CAs string
	// Credentials has an element for each other site that this site lists or has begun to add,
	// sorted by ID.
	Credentials []Credential
}

// A Credential describes the secret that a site presents to one other site.
type Credential struct {
	// To is the ID of the other site. Generation counts the renewals of the pair.
	To, Generation uint64
	// Verifier is the SHA-256 hash of the secret.
	Verifier [32]byte
}

// CredentialFor returns the credential that s presents to the site with the given ID. ok is false
// if s did not know that site when it wrote this description.
func (s Site) CredentialFor(id uint64) (_ Credential, ok bool) {
	for _, c := range s.Credentials {
		if c.To == id {
			return c, true
		}
	}
	return Credential{}, false
}

// ValidSiteName reports whether name is valid as the name of a bucket, and has at most
// [MaxSiteNameBytes].
func ValidSiteName(name string) bool { return ValidName(name) && len(name) <= MaxSiteNameBytes }

// compare orders two descriptions of one site from older to newer. Two members of that site may
// have used the same revision.
func (s Site) compare(o Site) int {
	if s.Revision != o.Revision {
		return cmp.Compare(s.Revision, o.Revision)
	}
	return bytes.Compare(s.append(nil), o.append(nil))
}

// Sites is the list of a link's sites, and of the IDs of the sites that were removed. It is kept
// in its encoded form, so that a [Record] stays small and comparable. The zero value is empty.
//
// Lists only grow, by [Sites.Join]. See "The list of sites" in docs/design/links.md.
type Sites string

// SitesOf returns a list with one site.
func SitesOf(s Site) Sites { return siteList{live: []Site{s}}.encode() }

// siteList is the decoded form of [Sites]. Both slices are sorted by ID, and have no ID in common.
type siteList struct {
	live    []Site
	removed []uint64
}

// Live returns the sites that have not been removed, sorted by ID.
func (s Sites) Live() []Site { return s.list().live }

// Removed returns the sorted IDs of the sites that have been removed.
func (s Sites) Removed() []uint64 { return s.list().removed }

// IDs returns the IDs of all sites, including the removed ones.
func (s Sites) IDs() []uint64 {
	l := s.list()
	for _, site := range l.live {
		l.removed = append(l.removed, site.ID)
	}
	return l.removed
}

// Find returns the site with the given ID, unless it is unknown or has been removed.
func (s Sites) Find(id uint64) (_ Site, ok bool) {
	for _, site := range s.Live() {
		if site.ID == id {
			return site, true
		}
	}
	return Site{}, false
}

// Remove returns s with the site removed for good.
func (s Sites) Remove(id uint64) Sites { return s.Join(siteList{removed: []uint64{id}}.encode()) }

// Omit returns s without any trace of the site.
func (s Sites) Omit(id uint64) Sites {
	l := s.list()
	l.live = slices.DeleteFunc(l.live, func(site Site) bool { return site.ID == id })
	l.removed = slices.DeleteFunc(l.removed, func(other uint64) bool { return other == id })
	return l.encode()
}

// Join returns the union of two lists, in which a removal wins, and so does the newer description
// of a site. It is idempotent, commutative and associative.
func (s Sites) Join(other Sites) Sites {
	if s == other || other == "" {
		return s
	}

	a, b := s.list(), other.list()
	all := siteList{live: append(a.live, b.live...), removed: append(a.removed, b.removed...)}

	slices.Sort(all.removed)
	all.removed = slices.Compact(all.removed)

	slices.SortFunc(all.live, func(x, y Site) int { return cmp.Or(cmp.Compare(x.ID, y.ID), y.compare(x)) })
	all.live = slices.CompactFunc(all.live, func(x, y Site) bool { return x.ID == y.ID })
	all.live = slices.DeleteFunc(all.live, func(x Site) bool { return slices.Contains(all.removed, x.ID) })
	return all.encode()
}

// Digest returns a hash of the IDs of the live and the removed sites. It ignores the descriptions.
// A list only grows, so its digest never returns to an earlier value.
func (s Sites) Digest() uint64 {
	l := s.list()
	b := binary.AppendUvarint(nil, uint64(len(l.live)))
	for _, site := range l.live {
		b = binary.BigEndian.AppendUint64(b, site.ID)
	}
	for _, id := range l.removed {
		b = binary.BigEndian.AppendUint64(b, id)
	}

	return xxhash.Sum64(b)
}

// Validate returns an error wrapping [ErrInvalid] unless s is a well-formed list. The other methods
// treat a malformed list as empty.
func (s Sites) Validate() error {
	l, err := decodeSites(s)
	if err != nil {
		return fmt.Errorf("%w: list of sites: %w", ErrInvalid, err)
	}

	// A join sorts the list, and removes its duplicates.
	isMalformed := func(site Site) bool {
		return site.ID == 0 || !ValidSiteName(site.Name) || site.URLs == "" ||
			len(site.URLs) > MaxSiteURLBytes || len(site.CAs) > MaxSiteCABytes
	}
	if slices.ContainsFunc(l.live, isMalformed) || Sites("").Join(s) != s {
		return fmt.Errorf("%w: the list of sites is inconsistent or too large", ErrInvalid)
	}

	return nil
}

func (s Sites) list() siteList {
	l, err := decodeSites(s)
	if err != nil {
		return siteList{}
	}
	return l
}

// encode returns the number of live sites, each of them, the number of removed IDs, and those IDs.
// An ID takes 8 bytes. Other numbers, and the lengths that precede texts, are varints.
func (l siteList) encode() Sites {
	if len(l.live)+len(l.removed) == 0 {
		return ""
	}

	b := binary.AppendUvarint(nil, uint64(len(l.live)))
	for _, site := range l.live {
		b = site.append(b)
	}

	b = binary.AppendUvarint(b, uint64(len(l.removed)))
	for _, id := range l.removed {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	return Sites(b)
}

func (s Site) append(b []byte) []byte {
	b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, s.ID), s.Revision)
	b = append(b, s.Cluster[:]...)
	for _, text := range []string{s.Name, s.URLs, s.CAs} {
		b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
	}

	b = binary.AppendUvarint(b, uint64(len(s.Credentials)))
	for _, c := range s.Credentials {
		b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, c.To), c.Generation)
		b = append(b, c.Verifier[:]...)
	}
	return b
}

func decodeSites(s Sites) (l siteList, err error) {
	if s == "" {
		return l, nil
	}

	const idBytes = 8
	r := varint.NewReader([]byte(s))
	text := func() string { return string(r.Bytes(r.Length(1))) }

	for range r.Length(idBytes) {
		site := Site{ID: r.Fixed64(), Revision: r.Uvarint()}
		copy(site.Cluster[:], r.Bytes(len(site.Cluster)))
		site.Name, site.URLs, site.CAs = text(), text(), text()

		for range r.Length(idBytes) {
			c := Credential{To: r.Fixed64(), Generation: r.Uvarint()}
			copy(c.Verifier[:], r.Bytes(len(c.Verifier)))
			site.Credentials = append(site.Credentials, c)
		}
		l.live = append(l.live, site)
	}

	for range r.Length(idBytes) {
		l.removed = append(l.removed, r.Fixed64())
	}
	return l, r.Finish()
}
