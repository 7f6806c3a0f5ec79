package datacmd

import (
	"bytes"
	"context"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/store/strictjson"
)

// maxTransactionBytes is above the size of any transaction that a node accepts by default.
const maxTransactionBytes = 64 << 20

func newTransactCommand(a *cli.App) *cobra.Command {
	var o client.TransactOptions
	cmd := &cobra.Command{
		Use:   "transact BUCKET FILE",
		Short: "Change or read several keys at once",
		Long: `Apply up to 100 operations on distinct keys at one instant, or apply none. All keys
must be in buckets with --conflicts linearizable.

FILE, or standard input for "-", holds a JSON list of operations, or the body of
the HTTP request. An operation has a key, and an op, which is put, delete, add,
patch, check or get. It is in BUCKET unless it has a bucket. A transaction that
writes cannot have a get.

The command prints the result of each operation. If a condition fails, nothing is
written, and the error names the operations that have failed. With -o json, the
output lists them too.`,
		Example: `  starling bucket create accounts --conflicts linearizable
  starling add accounts ada 100
  echo '[{"op": "add", "key": "ada", "delta": -30, "min": 0},
         {"op": "add", "key": "bob", "delta": 30}]' | starling transact accounts -
  starling transact accounts transfer.json --idempotency-key transfer-7`,
		Args: cli.ExactArgs("BUCKET", "FILE"),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ops, err := readOperations(a, args[1])
		if err != nil {
			return err
		}

		o.Timeout = a.Timeout
		doc, err := cli.CallNode(cmd.Context(), a,
			func(c *client.Client, ctx context.Context) (*client.TransactionResultsDocument, error) {
				return c.TransactJSON(ctx, args[0], ops, &o)
			})
		if failures := client.Failures(err); failures != nil && a.Output == cli.OutputJSON {
			return errors.Join(err, a.PrintJSON(map[string]any{"failures": failures}))
		} else if err != nil {
			return err
		}

		if doc.Repeated {
			a.Note("An earlier request has applied this transaction, so nothing changed now.")
		}
		return a.PrintJSONOrTable(doc, resultsTable(ops, doc.Results))
	}

	cmd.Flags().StringVar(&o.IdempotencyKey, "idempotency-key", "",
		"unique ID of this transaction, which then counts once for 30 minutes (default random)")
	a.AddJSONFlag(cmd)
	cmd.ValidArgsFunction = a.CompleteBucket
	return cmd
}

// readOperations reads a list of operations, which the node validates.
func readOperations(a *cli.App, path string) ([]json.RawMessage, error) {
	in := a.In
	if path == "-" {
		path = "the standard input"
	} else {
		f, err := os.Open(path)
		if err != nil {
			return nil, cli.AsUsageError(err)
		}
		defer f.Close()
		in = f
	}

	decoded := transform.NewReader(in, unicode.BOMOverride(transform.Nop))
	text, err := io.ReadAll(io.LimitReader(decoded, maxTransactionBytes+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read %s: %w", path, err)
	case len(text) > maxTransactionBytes:
		return nil, cli.Usagef("%s is larger than %d bytes, which no transaction can be", path, maxTransactionBytes)
	}

	var body client.BatchDocument[json.RawMessage]
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("[")) {
		err = jsonv2.Unmarshal(text, &body.Operations)
	} else {
		err = jsonv2.Unmarshal(text, &body, jsonv2.RejectUnknownMembers(true))
	}
	if err != nil {
		return nil, cli.Usagef(`%s must hold a JSON list such as [{"op": "delete", "key": "k"}]: %v`,
			path, strictjson.Explain(err))
	}
	return body.Operations, nil
}

func resultsTable(ops []json.RawMessage, results []client.ResultDocument) *cli.Table {
	t := cli.NewTable("OP", "KEY", "ETAG", "VALUE")
	for i, r := range results {
		var op struct{ Op, Key, Bucket string }
		_ = json.Unmarshal(ops[i], &op) // The node has accepted it.
		if op.Bucket != "" {
			op.Key = op.Bucket + "/" + op.Key
		}

		value := "-"
		switch {
		case r.Problem != nil:
			value = "(" + r.Problem.Title + ")"
		case r.SiblingDocument != nil && r.Encoding == "base64":
			value = "(binary; use -o json)"
		case r.SiblingDocument != nil:
			value = r.Value
		}
		t.Add(cli.Plain, op.Op, cli.OrDash(op.Key), cli.OrDash(r.ETag), value)
	}
	return t
}
