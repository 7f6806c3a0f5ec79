package datatype

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"starling/store/version"
)

// randomMapOps returns operations that often change the type of a field.
func randomMapOps(rng *rand.Rand) []string {
	paths := []string{"/a", "/a", "/a/b", "/a/b/c"}
	templates := []string{
		"increment P 1", "increment P 2", "remove P", "add-to-set P 1", "remove-from-set P 1",
		"set P 5", `set P "x"`, "set P []", "set P [2,1]", "set P {}", `set P {"b":5}`, `set P {"b":{}}`,
	}

	ops := make([]string, 1+rng.IntN(4))
	for i := range ops {
		ops[i] = strings.Replace(templates[rng.IntN(len(templates))], "P", paths[rng.IntN(len(paths))], 1)
	}
	return ops
}

func typedDocument(r *mapReplica) string {
	return strings.Join(shown(ReadTypedMap(r.object, *r.nowMS)), "")
}

func TestMapPatchMatchesItsSeparateOperations(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		r := newMapReplica(t)
		for n := range 4 {
			ops := randomMapOps(rng)
			before := typedDocument(r)
			separate := r.fork(1)
			isValid := true
			for _, op := range ops {
				isValid = isValid && separate.try(mutationOf(op)) == nil
			}

			m := mutationOf(strings.Join(ops, "; "))
			if seed%2 == 0 {
				m = keyed(n, strings.Join(ops, "; "))
			}

			err := r.try(m)
			if (err == nil) != isValid || isValid && typedDocument(r) != typedDocument(separate) {
				t.Fatalf("%q on %s gives %s, %v; want %s", ops, before, typedDocument(r), err, typedDocument(separate))
			}
		}
	}
}

// Concurrent patches and old contexts leave entries of several types in one field. The map must
// remain decodable, and writing back what was read must change nothing.
func TestMapCanBeWrittenBackAfterConflictingPatches(t *testing.T) {
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 2))
		first := newMapReplica(t).do(`PUT {}`)
		replicas := []*mapReplica{first, first.fork(1)}
		contexts := [2][]version.Vector{}
		for n := range 8 {
			i := rng.IntN(2)
			r := replicas[i]
			m := keyed(n, strings.Join(randomMapOps(rng), "; "))
			contexts[i] = append(contexts[i], r.read().Context)
			if rng.IntN(2) == 0 {
				m.Scope, m.Context = SupersedeSeen, contexts[i][rng.IntN(len(contexts[i]))]
			}

			_ = r.try(m) // Many of the patches are invalid.
			if rng.IntN(2) == 0 {
				r.merge(replicas[1-i])
			}

			want := r.typed()
			put := "PUT " + shown(r.read())[0]
			for _, m := range []Mutation{
				mutationOf(put), withContext(r.read().Context, put), mutationOf("TYPED " + want),
			} {
				if got := r.fork(2).apply(m).typed(); got != want {
					t.Fatalf("seed %d: writing back %s gives %s", seed, want, got)
				}
			}
		}
	}
}

// "The operations of one request are applied in order" (docs/build/maps.md), although those on one
// set are merged.
func TestGroupedSetOperationsActInOrder(t *testing.T) {
	forSeeds(t, *runsFlag*5, func(seed uint64) error {
		random := rand.New(rand.NewPCG(seed, 0))
		together := newMapReplica(t).call(`add-to-set /s 0; set /o/s [1]`)
		apart := together.fork(1)

		var ops []string
		for range 12 {
			path, member := []string{"/s", "/o/s", "/o"}[random.IntN(3)], random.IntN(3)
			op := []string{
				fmt.Sprint("add-to-set ", path, " ", member),
				fmt.Sprint("remove-from-set ", path, " ", member),
				"remove " + path,
			}[random.IntN(9)/4]

			if apart.try(mutationOf(op)) == nil {
				ops = append(ops, op)
			}
		}

		if got, want := together.call(strings.Join(ops, "; ")).typed(), apart.typed(); got != want {
			return fmt.Errorf("%q give %s, want %s", ops, got, want)
		}
		return nil
	})
}

func TestOperationsOnOneSetAreGrouped(t *testing.T) {
	ops := strings.Repeat(`add-to-set /a 1; add-to-set /b 1; remove-from-set /a 2; `, 100) + `increment /n 1`
	patch, err := parsePatch(mutationOf(ops).Op.(*Patch).Body, Map)
	must(err)

	if n := len(groupSetOps(patch.ops)); n != 3 {
		t.Errorf("the patch takes %d steps, want one for each field", n)
	}
}

func TestOperationInAMergePatchIsRejected(t *testing.T) {
	const op = `{"op":"increment","path":"/likes","delta":1}`
	for body, isValid := range map[string]bool{
		op:                                       false,
		`{"post":{"likes":` + op + `}}`:          false,
		`{"op":"remove","path":"/a","by":"ada"}`: true,
		`{"history":[` + op + `]}`:               true,
		`{"op":"set","path":"a.txt"}`:            true,
		`[{"op":"set","path":"/last","value":` + op + `}]`: true,
	} {
		if err := CheckPatch([]byte(body), Map); (err == nil) != isValid {
			t.Errorf("%s: got %v", body, err)
		}
	}
}
