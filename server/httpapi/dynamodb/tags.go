package dynamodb

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"starling/store/table"
)

// The numbers of characters in a tag.
const maxTagKeyLength, maxTagValueLength = 128, 256

var tagCharacters = regexp.MustCompile(`^[\pL\pZ\pN\s+=._:/@-]*$`)

type tag struct{ Key, Value string }

func addTags(d *table.Definition, tags []tag) error {
	for _, t := range tags {
		if t.Key == "" || utf8.RuneCountInString(t.Key) > maxTagKeyLength || strings.HasPrefix(t.Key, "aws:") ||
			utf8.RuneCountInString(t.Value) > maxTagValueLength || !tagCharacters.MatchString(t.Key+t.Value) {
			return table.BadParameterf("The key of a tag must have 1 to %d characters and not begin with aws:, and "+
				"its value can have %d. Both take letters, numbers, spaces and + - = . _ : / @",
				maxTagKeyLength, maxTagValueLength)
		}

		if d.Tags == nil {
			d.Tags = map[string]string{}
		}
		d.Tags[t.Key] = t.Value
	}
	return nil
}

// checkARN returns an error unless arn names a table.
func (c *call) checkARN(arn string) error {
	if name := nameIn(arn); name == arn || !table.IsValidName(name) {
		return table.Invalidf("Invalid TableArn: Invalid ResourceArn provided as input %.1100s", arn)
	}

	// DynamoDB does not reveal that a table of another account is missing.
	if _, err := c.findTable(arn); err == errNoTable && !strings.Contains(arn, ":"+accountID+":") {
		return newError("AccessDeniedException", "Access is denied")
	}
	return nil
}

type tagRequest struct {
	ResourceArn string
	Tags        []tag
}

func (c *call) tagResource(r *tagRequest) (any, error) {
	var v constraints
	v.require("tags", r.Tags != nil)
	if err := cmp.Or(c.checkARN(r.ResourceArn), v.err()); err != nil {
		return nil, err
	}
	return struct{}{}, c.redefine(r.ResourceArn, func(d *table.Definition) error { return addTags(d, r.Tags) })
}

type untagRequest struct {
	ResourceArn string
	TagKeys     []string
}

func (c *call) untagResource(r *untagRequest) (any, error) {
	if err := c.checkARN(r.ResourceArn); err != nil {
		return nil, err
	}

	return struct{}{}, c.redefine(r.ResourceArn, func(d *table.Definition) error {
		for _, key := range r.TagKeys {
			delete(d.Tags, key)
		}
		return nil
	})
}

type listTagsRequest struct {
	ResourceArn string
	// All tags fit on one page.
	NextToken string
}

func (c *call) listTagsOfResource(r *listTagsRequest) (any, error) {
	if err := c.checkARN(r.ResourceArn); err != nil {
		return nil, err
	}

	t, err := c.describedTable(&r.ResourceArn)
	if err != nil {
		return nil, err
	}

	var response struct{ Tags []tag }
	for _, key := range slices.Sorted(maps.Keys(t.Tags)) {
		response.Tags = append(response.Tags, tag{key, t.Tags[key]})
	}
	return response, nil
}
