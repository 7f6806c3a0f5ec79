package datacmd

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
)

func newQueryCommand(a *cli.App) *cobra.Command {
	var flags queryFlags
	cmd := &cobra.Command{
		Use:   "query BUCKET INDEX [VALUE...]",
		Short: "Find documents by their fields",
		Long: `Find documents with one of the indexes that "starling bucket show" lists. Each VALUE
fixes one field of the index, starting with the first. --or adds an alternative for
the first field, and --gt, --gte, --lt, --lte and --prefix bound the first field
without a VALUE. The results are in the order of the remaining fields, and then of
their keys.

The table shows the start of each document; use --fields or -o json to see more. If
--limit ends the output, the command prints a cursor on standard error. To continue,
repeat the command with --cursor.

--count prints the number of matching documents. It says on standard error if that is
an estimate, because there are over 100,000 entries or the replicas differ.

` + listFlagsHelp,
		Example: `  starling query users by_email ada@example.com
  starling query articles by_author ada --or bob --reverse --limit 10 --fields /title
  starling query articles by_author ada --gte 2026-01 --lt 2026-04 --where /draft=false
  starling query articles by_tag go --count
  starling query shops by_zip '"10115"' --keys-only`,
		Args: cli.MinArgs("BUCKET", "INDEX"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return completeIndex(a)(cmd, args, word)
			}
			return a.CompleteBucket(cmd, args, word)
		},
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o, err := flags.options(cmd, args[2:])
		if err != nil {
			return err
		}

		o.Timeout = a.Timeout
		if flags.count {
			return countDocuments(cmd.Context(), a, args[0], args[1], o)
		}
		return queryIndex(cmd.Context(), a, args[0], args[1], o)
	}

	flags.add(cmd)
	return cmd
}

// completeIndex completes the name of an index of the bucket that is the first argument.
func completeIndex(a *cli.App) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
		if len(args) > 0 {
			if b, err := a.FetchBucket(cmd.Context(), args[0]); err == nil {
				names = indexNames(b.Properties)
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// queryFlags holds the flags of "starling query", except for the bounds; see parseBounds.
type queryFlags struct {
	list            listFlags
	alternatives    []string
	cursor, prefix  string
	count, keysOnly bool
}

func (q *queryFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringArrayVar(&q.alternatives, "or", nil, "another `value` that the first field may have; repeatable")
	f.String("gt", "", "the next field must be greater than this `value`")
	f.String("gte", "", "the next field must be at least this `value`")
	f.String("lt", "", "the next field must be less than this `value`")
	f.String("lte", "", "the next field must be at most this `value`")
	f.StringVar(&q.prefix, "prefix", "", "the next field must be a string that begins with this `text`")

	f.StringVar(&q.cursor, "cursor", "", "continue the same query at the `cursor` that it has printed")
	f.BoolVar(&q.count, "count", false, "print the number of matches instead")
	f.BoolVar(&q.keysOnly, "keys-only", false, "print only the keys, one per line")
	q.list.add(cmd)
}

// options validates the flags, and returns the query for the given VALUE arguments.
func (q *queryFlags) options(cmd *cobra.Command, values []string) (o *client.QueryOptions, err error) {
	if err := q.checkCombination(cmd); err != nil {
		return nil, err
	}

	o = &client.QueryOptions{
		Reverse:      q.list.reverse,
		Limit:        q.list.limit,
		Cursor:       q.cursor,
		Prefix:       q.prefix,
		KeysOnly:     q.keysOnly,
		AllowPartial: q.list.partial,
		Level:        client.Level(q.list.level),
		R:            q.list.r,
	}

	if o.Fields, o.Where, err = q.list.parse(cmd); err != nil {
		return nil, err
	}
	if o.Equal, err = parseEqual(values, q.alternatives); err != nil {
		return nil, cli.AsUsageError(err)
	}
	return o, parseBounds(cmd, o)
}

// checkCombination rejects flags that contradict each other.
func (q *queryFlags) checkCombination(cmd *cobra.Command) error {
	isGiven := cmd.Flags().Changed
	contradictions := map[string][]string{
		"count":     {"fields", "keys-only", "limit", "cursor", "reverse"},
		"keys-only": {"fields"},
		"gt":        {"gte"},
		"lt":        {"lte"},
		"prefix":    {"gt", "gte", "lt", "lte"},
	}

	for _, flag := range slices.Sorted(maps.Keys(contradictions)) {
		if i := slices.IndexFunc(contradictions[flag], isGiven); i >= 0 && isGiven(flag) {
			return cli.Usagef("--%s cannot be combined with --%s", flag, contradictions[flag][i])
		}
	}
	return nil
}

// parseEqual returns the values of the leading fields. alternatives are further first values.
func parseEqual(values, alternatives []string) ([]any, error) {
	if len(values) == 0 && len(alternatives) > 0 {
		return nil, cli.Usagef("--or adds an alternative to the first VALUE, which is missing")
	}

	var parsed []any
	for _, word := range slices.Concat(values, alternatives) {
		value, err := parseScalar(word)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, value)
	}

	equal := parsed[:len(values)]
	if len(alternatives) > 0 {
		equal[0] = append(client.Alternatives{equal[0]}, parsed[len(values):]...)
	}
	return equal, nil
}

// parseBounds sets the bounds of o whose flags were given. An empty string is a bound too.
func parseBounds(cmd *cobra.Command, o *client.QueryOptions) (err error) {
	for name, bound := range map[string]*any{"gt": &o.GT, "gte": &o.GTE, "lt": &o.LT, "lte": &o.LTE} {
		if flag := cmd.Flag(name); flag.Changed {
			if *bound, err = parseScalar(flag.Value.String()); err != nil {
				return cli.Usagef("--%s: %w", name, err)
			}
		}
	}
	return nil
}

func queryIndex(ctx context.Context, a *cli.App, bucket, index string, o *client.QueryOptions) error {
	c, err := a.Dial(client.Options{Resolve: client.KeepSiblings})
	if err != nil {
		return err
	}
	defer c.Close()

	var p keysPrinter = newDocumentsTable(a, o.Fields)
	switch {
	case a.Output == cli.OutputJSON:
		p = &keysJSON{App: a, bucket: bucket}
	case o.KeysOnly:
		p = &keyLines{App: a}
	}

	var result listResult
	o.OnPartial = func() { result.isPartial = true }
	keys := func(yield func(client.Key, error) bool) {
		for page, err := range c.QueryPages(ctx, bucket, index, o) {
			if err != nil {
				yield(client.Key{}, err)
				return
			}

			for _, key := range page.Keys {
				if !yield(key, nil) {
					return
				}
			}
			result.cursor = page.Next
		}
	}

	switch err := printKeys(a, p, keys, &result); {
	case result.cursor == "":
		return err
	case err != nil:
		return fmt.Errorf("%w; resume with --cursor %s", err, result.cursor)
	case a.Output != cli.OutputJSON:
		a.Note("More may follow. Continue with --cursor %s", result.cursor)
	}
	return nil
}

func countDocuments(ctx context.Context, a *cli.App, bucket, index string, o *client.QueryOptions) error {
	count, err := cli.CallNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.IndexCount, error) {
		return c.Count(ctx, bucket, index, o)
	})
	if err != nil {
		return err
	}

	if count.Partial {
		a.Note(partialWarning)
	}
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(count)
	}

	if count.Estimated { // Standard output has only the number, so that scripts can use it.
		a.Note("This count is an estimate.")
	}
	return a.PrintLine(cli.Plain, "%d", count.Count)
}
