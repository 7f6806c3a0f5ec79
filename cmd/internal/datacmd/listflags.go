package datacmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/patchtext"
	"starling/store/document"
)

// listFlagsHelp explains the flags of listFlags that need more than one line.
const listFlagsHelp = `--fields returns only some fields of each JSON object. --where returns only the
objects that satisfy a condition: a field, one of = != < <= > >= prefix exists, and a
value, as in '/name prefix Ad' or '/deleted exists false'. Fields are JSON Pointers,
such as /author/name. A value is parsed as JSON if possible, and is otherwise a string,
so 42 is a number and '"42"' is a string.

If too few owners respond, the command fails. With --partial, it prints what the others
have, warns on standard error, and adds "partial": true to its JSON output.`

// listFlags holds the flags that "ls" and "query" have in common.
type listFlags struct {
	limit, r         int
	level, fields    string
	where            []string
	reverse, partial bool
}

func (l *listFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&l.reverse, "reverse", false, "list in descending order")
	f.IntVar(&l.limit, "limit", 0, "maximum number of keys; 0 for all")
	f.StringVar(&l.fields, "fields", "", "show only these `fields` of each value, such as /title,/author/name")
	f.StringArrayVar(&l.where, "where", nil, "`condition` that a value must satisfy, such as '/price<10'; repeatable")
	f.BoolVar(&l.partial, "partial", false, "accept a result that may be incomplete if too few owners respond")

	cli.AddLevelFlag(cmd, &l.level, false)
	f.IntVar(&l.r, "r", 0, "number of owners of each partition that must respond; overrides --consistency")
}

// parse validates the flags, and returns the chosen fields and the filter.
func (l *listFlags) parse(cmd *cobra.Command) (fields []string, where []client.Condition, err error) {
	if l.level != "" {
		if err := cli.CheckLevel(l.level, false); err != nil {
			return nil, nil, err
		}
	}

	switch {
	case l.limit < 0:
		return nil, nil, cli.Usagef("invalid --limit %d: must be positive, or 0 for no limit", l.limit)
	case cmd.Flags().Changed("r") && l.r < 1:
		return nil, nil, cli.Usagef("invalid --r %d: must be between 1 and the number of replicas", l.r)
	}

	if cmd.Flags().Changed("fields") {
		if fields, err = cli.ParseFields(l.fields); err != nil {
			return nil, nil, cli.Usagef("invalid --fields: %w", err)
		}
	}

	for _, text := range l.where {
		condition, err := parseCondition(text)
		if err != nil {
			return nil, nil, cli.Usagef("invalid --where %q: %w", text, err)
		}
		where = append(where, condition)
	}

	return fields, where, nil
}

// conditionPattern splits a condition at its first operator. The value must not start like an
// operator, or "/a==1" would silently compare the field with the string "=1".
var conditionPattern = regexp.MustCompile(`^([^=<>]*?)\s*(!=|<=|>=|=|<|>|\sprefix\s|\sexists\s)\s*([^=<>\s].*?)\s*$`)

// parseCondition parses a text such as "/price<10" or "/status = open".
func parseCondition(text string) (client.Condition, error) {
	parts := conditionPattern.FindStringSubmatch(text)
	if parts == nil {
		return client.Condition{}, errors.New(
			"must be a field, one of = != < <= > >= prefix exists, and a value, such as '/price<10'")
	}
	if _, err := document.ParsePointer(parts[1]); err != nil {
		return client.Condition{}, err
	}

	value, err := parseScalar(parts[3])
	return client.Condition{Field: parts[1], Op: strings.TrimSpace(parts[2]), Value: value}, err
}

// parseScalar parses a value with which a field is compared. The result is raw, so that a number
// keeps its digits.
func parseScalar(word string) (json.RawMessage, error) {
	if !utf8.ValidString(word) {
		return nil, fmt.Errorf("invalid VALUE %q: must be valid UTF-8", word)
	}

	value, err := patchtext.ParseValue(word)
	if err != nil {
		return nil, err
	}
	if _, err := document.ParseTerm(value); err != nil {
		return nil, fmt.Errorf("invalid VALUE %q: %w", word, err)
	}
	return value, nil
}
