package link

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"

	"starling/client"
	"starling/client/admin"
	"starling/store/bucket"
)

// describeProperties returns the properties that are set, under their names in the API.
func describeProperties(p bucket.Properties) url.Values {
	values := url.Values{}
	add := func(isSet bool, name string, value any) {
		if isSet {
			values.Set(name, fmt.Sprint(value))
		}
	}

	add(p.Level != "" && p.Level != string(client.Quorum), "consistency", p.Level)
	add(p.R > 0, "r", p.R)
	add(p.W > 0, "w", p.W)
	add(p.IsSloppy() != bucket.Properties{Mode: p.Mode}.IsSloppy(), "sloppy", p.IsSloppy())
	add(p.TTL > 0, "ttl", client.FormatDuration(p.TTL))
	add(p.MaxSiblings > 0, "max_siblings", p.MaxSiblings)
	add(p.MaxValueBytes > 0, "max_value_bytes", p.MaxValueBytes)
	add(p.MaxBytes > 0, "max_bytes", p.MaxBytes)
	add(p.Changes > 0, "changes", client.FormatDuration(p.Changes))
	add(p.MultiBatch, "multi", "batch")
	add(p.PartitionDelimiter != "", "partition_delimiter", strconv.Quote(p.PartitionDelimiter))
	add(p.Indexes != "", "indexes", p.Indexes)
	return values
}

// encodeProperties returns the properties for the other site. The result is never empty, because a
// linked bucket has a change feed.
func encodeProperties(p bucket.Properties) string { return describeProperties(p).Encode() }

// compareProperties returns the properties that differ between the sites, sorted by name. It
// returns nil until the other site has reported its properties.
func compareProperties(own bucket.Properties, site, encodedPeer string) (differences []admin.LinkProperty) {
	there, err := url.ParseQuery(encodedPeer)
	if err != nil || len(there) == 0 {
		return nil
	}

	here := describeProperties(own)
	all := maps.Clone(here)
	maps.Copy(all, there)

	for _, name := range slices.Sorted(maps.Keys(all)) {
		if here.Get(name) != there.Get(name) {
			differences = append(differences, admin.LinkProperty{
				Name:      name,
				Site:      site,
				Value:     cmp.Or(here.Get(name), "unset"),
				PeerValue: cmp.Or(there.Get(name), "unset"),
			})
		}
	}
	return differences
}
