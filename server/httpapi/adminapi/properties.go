package adminapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/internal/words"
	"starling/ring"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/datatype"
)

// defaultLevel is the consistency level used when neither the request nor the bucket specifies one.
var defaultLevel = coordinator.LevelQuorum.String()

// A propertySpec describes one JSON property of a bucket.
type propertySpec struct {
	name string
	// set stores a value, or returns an error that describes the valid values. Null selects the
	// default.
	set func(value json.RawMessage) error
}

// property returns the specification of a property that is stored in field.
func property[T any](name string, field *T, parse func(json.RawMessage) (T, error)) propertySpec {
	return propertySpec{name, func(value json.RawMessage) (err error) {
		var parsed T
		if string(value) != "null" {
			parsed, err = parse(value)
		}

		*field = parsed
		return err
	}}
}

// propertySpecs returns the specifications that modify p, in a cluster with the given replica
// count.
func propertySpecs(p *bucket.Properties, replicas uint32) []propertySpec {
	return []propertySpec{
		property("conflicts", &p.Mode, parseBucketMode),
		property("consistency", &p.Level, levelParser(replicas)),
		property("r", &p.R, countParser(replicas)),
		property("w", &p.W, countParser(replicas)),
		property("sloppy", &p.Sloppy, parseBucketSloppy),
		property("ttl", &p.TTL, parseBucketTTL),
		property("max_siblings", &p.MaxSiblings, countParser[uint32](bucket.MaxSiblings)),
		property("max_value_bytes", &p.MaxValueBytes, countParser[uint64](bucket.MaxValueBytes)),
		property("max_bytes", &p.MaxBytes, countParser[uint64](bucket.MaxQuotaBytes)),
		property("changes", &p.Changes, parseBucketChanges),
		property("multi", &p.MultiBatch, parseBucketMulti),
		property("partition_delimiter", &p.PartitionDelimiter, parsePartitionDelimiter),
		indexesProperty(&p.Indexes),
		property("table", &p.Table, parseTable),
	}
}

func propertyNames() (names []string) {
	for _, spec := range propertySpecs(new(bucket.Properties), 0) {
		names = append(names, spec.name)
	}
	return names
}

// setProperties stores the named values in p, and leaves its other properties unchanged.
func setProperties(p *bucket.Properties, values map[string]json.RawMessage, replicas uint32) *problem.Problem {
	specs := propertySpecs(p, replicas)

	for _, name := range slices.Sorted(maps.Keys(values)) {
		i := slices.IndexFunc(specs, func(s propertySpec) bool { return s.name == name })
		if i < 0 {
			return problem.BadBody(unknownPropertyText(problem.Truncate(name)))
		}

		if err := specs[i].set(values[name]); err != nil {
			return problem.BadBody(fmt.Sprintf("The property %q cannot be %s: %s.",
				name, problem.Truncate(string(values[name])), err))
		}
	}

	return nil
}

// checkCombination rejects properties that do not apply to the bucket's mode.
func checkCombination(p bucket.Properties) *problem.Problem {
	if p.Mode == datatype.Linearizable &&
		(p.Level != "" && p.Level != defaultLevel || p.R != 0 || p.W != 0 || p.MaxSiblings != 0 || p.IsSloppy()) {
		return problem.BadBody(
			"A linearizable bucket always uses a majority and stores one value per key. " +
				"Omit consistency, r, w, sloppy and max_siblings.")
	}
	if p.MultiBatch && p.Mode != datatype.Linearizable && p.Mode != datatype.Redis {
		return problem.BadBody(
			"The property multi applies only to Redis clients. Omit it, or set conflicts to linearizable or redis.")
	}
	if p.Indexes != "" && !p.Mode.SupportsIndexes() {
		return problem.BadBody(fmt.Sprintf(
			"A bucket with conflicts=%s cannot have indexes, because its values are not JSON objects. "+
				"Set indexes to null, or use conflicts=map, lww, siblings or linearizable.", p.Mode))
	}

	return nil
}

func unknownPropertyText(name string) string {
	text := fmt.Sprintf("Unknown property %q.", name)
	names := propertyNames()
	lower := strings.ToLower(name)
	if suggestion := words.Nearest(lower, names); words.IsMisspelling(lower, suggestion) {
		text += fmt.Sprintf(" Did you mean %q?", suggestion)
	}
	return text + " Valid properties: " + strings.Join(names, ", ") + "."
}

// errNotString is returned when a string property has a value of another JSON type.
var errNotString = errors.New("must be a string, or null for the default")

func parseBucketMode(value json.RawMessage) (datatype.Mode, error) {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return 0, errNotString
	}

	return datatype.ParseMode(text)
}

// levelParser returns a parser for the consistency levels that the replica count allows.
func levelParser(replicas uint32) func(json.RawMessage) (string, error) {
	return func(value json.RawMessage) (text string, _ error) {
		if json.Unmarshal(value, &text) != nil {
			return "", errNotString
		}

		switch level, err := coordinator.ParseLevel(text); {
		case err != nil || level == coordinator.LevelAny:
			return "", errors.New("must be one, two, three, quorum or all (any can only be set per request)")
		case level == coordinator.LevelTwo && replicas < 2 || level == coordinator.LevelThree && replicas < 3:
			return "", fmt.Errorf("this cluster stores only %s of each key", words.Count(int(replicas), "replica"))
		}
		return text, nil
	}
}

func parseBucketSloppy(value json.RawMessage) (bucket.SloppySetting, error) {
	var sloppy bool
	switch {
	case json.Unmarshal(value, &sloppy) != nil:
		return 0, errors.New("must be true, false, or null for the default")
	case sloppy:
		return bucket.SloppyTrue, nil
	}
	return bucket.SloppyFalse, nil
}

// countParser returns a parser for the integers from 1 to limit.
func countParser[T uint32 | uint64](limit T) func(json.RawMessage) (T, error) {
	return func(value json.RawMessage) (n T, _ error) {
		if json.Unmarshal(value, &n) != nil || n < 1 || n > limit {
			return 0, fmt.Errorf("must be an integer from 1 to %d, or null for the default", limit)
		}
		return n, nil
	}
}

func parseBucketTTL(value json.RawMessage) (time.Duration, error) {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return 0, errors.New(`must be a string with a unit, such as "1h" or "30d", or null for no expiry`)
	}

	d, err := words.ParseDuration(text)
	if err != nil || d < bucket.MinTTL || d > wire.MaxTTL {
		return 0, fmt.Errorf("must be a duration from %s to %s, such as 1h or 30d, or null for no expiry",
			words.DurationLimit(bucket.MinTTL), words.DurationLimit(wire.MaxTTL))
	}
	return d, nil
}

// multiBatch is the only value of the property multi.
const multiBatch = "batch"

func parseBucketMulti(value json.RawMessage) (bool, error) {
	var mode string
	if json.Unmarshal(value, &mode) != nil || mode != multiBatch {
		return false, errors.New(`must be "batch", or null to require that Redis transactions are atomic`)
	}
	return true, nil
}

func parseBucketChanges(value json.RawMessage) (time.Duration, error) {
	var text string
	_ = json.Unmarshal(value, &text) // A value of another type, such as true, gets the error below.

	d, err := words.ParseDuration(text)
	if err != nil || d < bucket.MinChanges || d > bucket.MaxChanges {
		return 0, fmt.Errorf(
			`must be the time for which changes are kept, from %s to %s, such as "24h" or "7d", `+
				`or null for no change feed`,
			words.DurationLimit(bucket.MinChanges), words.DurationLimit(bucket.MaxChanges))
	}
	return d, nil
}

func parsePartitionDelimiter(value json.RawMessage) (text string, _ error) {
	if json.Unmarshal(value, &text) != nil || text == "" || len(text) > ring.MaxDelimiterBytes {
		return "", fmt.Errorf(`must be a string of 1 to %d bytes of UTF-8, such as "/", or null for no delimiter`,
			ring.MaxDelimiterBytes)
	}
	return text, nil
}
