package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"

	"starling/tools/lab"
)

const (
	// mapFields is the number of plain fields in each map.
	mapFields = 20
	// mapGoal is the lowest acceptable rate of setting one field, relative to plain puts.
	mapGoal = 0.4
)

// mapCost compares patches of maps with plain puts of values that are as large as the whole map. A
// patch with an idempotency key is compared with a put that has one too.
func mapCost(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 15)
	return func(ctx context.Context) error {
		puts, maps := standardTraffic(opUpdate), standardTraffic(opSetField)
		maps.mode = "map"
		if err := r.prepare(ctx, puts, b); err != nil {
			return err
		}

		_, err := lab.Do(ctx, http.MethodPut, b.endpoint(1)+"/v1/buckets/"+maps.bucket(), `{"conflicts":"map"}`)
		if err != nil {
			return err
		}
		if err := b.fill(ctx, maps); err != nil {
			return err
		}

		b.row("\tIDEMPOTENCY KEY\t%sOVER PUTS (QUARTILES)\t", trialHeadings)
		for _, keyed := range []bool{false, true} {
			puts.keyed, maps.keyed = keyed, keyed
			increments := maps
			increments.op = opIncrement
			trials, err := r.driveAlternately(ctx, contender{b, puts}, contender{b, maps}, contender{b, increments})
			if err != nil {
				return err
			}

			b.row("put\t%t\t%v\t", keyed, medianOf(trials[0]))
			ratio, text := speedup(trials[1], trials[0])
			b.row("%s\t%t\t%v%s\t", opSetField, keyed, medianOf(trials[1]), text)
			_, text = speedup(trials[2], trials[0])
			b.row("%s\t%t\t%v%s\t", opIncrement, keyed, medianOf(trials[2]), text)
			if ratio < mapGoal {
				b.recordMiss("%s (idempotency key: %t): %.2f of the rate of puts, wanted %.1f",
					opSetField, keyed, ratio, mapGoal)
			}
		}

		return nil
	}
}

// mapValue returns a JSON object with mapFields fields and about t.valueBytes bytes.
func (t traffic) mapValue() []byte {
	doc := []byte{'{'}
	for i := range mapFields {
		doc = append(t.appendField(doc, i), ',')
	}
	doc[len(doc)-1] = '}'
	return doc
}

// appendField appends the name of field i and a random string as its value.
func (t traffic) appendField(dst []byte, i int) []byte {
	dst = fmt.Appendf(dst, `"field%02d":"`, i)
	for range t.valueBytes/mapFields - len(`"field00":"",`) {
		dst = append(dst, byte('a'+rand.IntN(26)))
	}
	return append(dst, '"')
}

// patch returns the body of a request of the kind t.op.
func (t traffic) patch() []byte {
	if t.op == opIncrement {
		return []byte(`[{"op":"increment","path":"/count","delta":1}]`)
	}
	return append(t.appendField([]byte{'{'}, rand.IntN(mapFields)), '}')
}
