package store

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

const (
	lossPartitions = 8
	lossKeys       = 40
)

func lossValue(p uint32, i int) string {
	return strings.Repeat(string(rune('a'+i%26)), 1200) + string(rune('0'+p)) + key(i)
}

// damagedStore returns the files of a store with one corrupt table. The positions of the damage are
// given as fractions of the table's length.
func damagedStore(t *testing.T, parts ...float64) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, small(fs))
	for p := range uint32(lossPartitions) {
		for i := range lossKeys {
			mustPut(t, s, testRef(p, key(i)), nil, lossValue(p, i))
		}
	}

	mustClose(t, s)
	fs = copyFS(fs)
	table := slices.MaxFunc(filesWith(t, fs, ".sst"), func(a, b string) int {
		return int(size(t, fs, a) - size(t, fs, b))
	})

	for _, part := range parts {
		damage(t, fs, table, int64(part*float64(size(t, fs, table))))
	}

	return fs
}

// lostPartitions returns the partitions that a store reports as damaged.
func lostPartitions(s *Store) []uint32 { return slices.Concat(s.repairer.Damaged()...) }

// repair repairs a group, taking the objects of its unreadable keys from source. If names is nil,
// no other replica can list the keys, so a loss seals its partition.
func repair(
	t testing.TB, s *Store, group []uint32, source func(object.Ref) RecoveredObject, names func(uint32) []object.Ref,
) error {
	t.Helper()
	recoveries := make(map[uint32]Recovery)
	for _, p := range group {
		if p >= healPartitions {
			break
		}

		unreadable, complete, err := s.repairer.ScanDamage(t.Context(), p, nil)
		if err == nil && !complete && names != nil {
			unreadable, _, err = s.repairer.ScanDamage(t.Context(), p, names(p))
		}
		if err != nil {
			return err
		}

		recoveries[p] = Recovery{
			Objects:        make(map[object.Ref]RecoveredObject),
			HasUnknownKeys: !complete && names == nil,
			LacksSource:    names == nil,
		}

		for _, ref := range unreadable {
			recoveries[p].Objects[ref] = source(ref)
		}
	}

	return s.repairer.Repair(t.Context(), group, recoveries)
}

func noCopy(object.Ref) RecoveredObject { return RecoveredObject{} }

// healAll repairs damaged groups until the store reports no more, and checks their partitions.
func healAll(t testing.TB, s *Store, want []uint32, source func(object.Ref) RecoveredObject) {
	t.Helper()
	waittest.Eventually(t, "the damage is found", func() bool { return len(s.repairer.Damaged()) > 0 })
	var repaired []uint32
	for groups := s.repairer.Damaged(); len(groups) > 0; groups = s.repairer.Damaged() {
		for _, group := range groups {
			if err := repair(t, s, group, source, nil); err != nil {
				t.Fatal(err)
			}
			repaired = append(repaired, group...)
		}
	}

	slices.Sort(repaired)
	if !slices.Equal(repaired, want) {
		t.Errorf("repaired %d: %.100s, want %v", len(repaired), fmt.Sprint(repaired), want)
	}
}

// readAll gets every key, and checks that each get returns the correct value or ErrCorrupt. It
// returns how many keys of each partition could not be read.
func readAll(t *testing.T, s *Store) map[uint32]int {
	t.Helper()
	lost := make(map[uint32]int)
	for p := range uint32(lossPartitions) {
		for i := range lossKeys {
			o, err := s.Get(testRef(p, key(i)))
			if err != nil {
				wantError(t, err, ErrCorrupt)
				lost[p]++
				continue
			}
			wantValues(t, o, lossValue(p, i))
		}
	}

	return lost
}

func TestDamagedTable(t *testing.T) {
	fs := damagedStore(t, 0.005)
	told := make(chan struct{}, 100)
	o := small(fs)
	o.OnDamage = func() { told <- struct{}{} }
	s := openFor(t, o)
	s.ConfirmIdentity()

	lost := readAll(t, s)
	if len(lost) != 1 || lost[0] == 0 || lost[0] == lossKeys {
		t.Fatalf("one damaged block lost %v", lost)
	}

	// An unreadable key cannot be overwritten.
	bad := 0
	for i := range lossKeys {
		ref := testRef(0, key(i))
		_, getErr := s.Get(ref)
		_, err := s.Put(ref, nil, object.Sibling{Value: []byte("over")})
		_, err2 := s.Merge(ref, foreign(9, 1, "over"))
		if getErr != nil {
			bad++
			wantError(t, err, ErrCorrupt)
			wantError(t, err2, ErrCorrupt)
		} else if err := errors.Join(err, err2); err != nil {
			t.Error(err)
		}
	}

	if bad != lost[0] {
		t.Errorf("%d keys are lost, then %d", lost[0], bad)
	}

	seen := false
	for _, err := range s.Scan(0, object.Ref{}) {
		if err != nil {
			wantError(t, err, ErrCorrupt)
			seen = true
		}
	}

	if !seen {
		t.Error("a scan skipped a damaged block without an error")
	}

	<-told
	if s.counts.corruptions.Load() == 0 {
		t.Error("no corruption was counted")
	}

	// Without another replica, the damaged keys are reported as lost and all other keys remain.
	healAll(t, s, []uint32{0}, noCopy)
	named, unnamed := s.lost.List()
	n := len(checkPartition(t, s, 0))
	if len(named) == 0 || len(named) > lost[0] || n != lossKeys-len(named) || unnamed != nil {
		t.Fatalf("%d keys are left; %v and unnamed keys of %v are lost", n, named, unnamed)
	}

	restarted := openFor(t, small(crash(fs, 0, 1)))
	for _, ref := range named {
		_, err := restarted.Get(ref)
		wantError(t, err, ErrCorrupt)
	}

	_, err := restarted.Put(named[0], nil, object.Sibling{Value: []byte("again")})
	wantError(t, err, ErrCorrupt)

	if err := s.lost.Accept(); err != nil || !mustGet(t, s, named[0]).Absent() {
		t.Errorf("a key whose loss was accepted is not absent: %v", err)
	}
	if len(told) > 0 || len(s.repairer.Damaged()) > 0 {
		t.Errorf("the same damage was reported %d more times, as %v", len(told), s.repairer.Damaged())
	}
}

// A copy that too few replicas confirm counts as current only if the Merkle leaf proves that it
// equals the lost object. Any other copy is reported as lost, and is not served if it needs that
// proof.
func TestUnconfirmedCopies(t *testing.T) {
	for name, needsProof := range map[string]bool{"from an owner": false, "from a pending node": true} {
		t.Run(name, func(t *testing.T) { testUnconfirmedCopies(t, needsProof) })
	}
}

func testUnconfirmedCopies(t *testing.T, needsProof bool) {
	fs := damagedStore(t)
	intact := openFor(t, small(copyFS(fs)))
	table := slices.MaxFunc(filesWith(t, fs, ".sst"), func(a, b string) int {
		return int(size(t, fs, a) - size(t, fs, b))
	})

	damage(t, fs, table, size(t, fs, table)/200)
	s := openFor(t, small(fs))
	readAll(t, s)

	var stale object.Ref
	healAll(t, s, []uint32{0}, func(ref object.Ref) RecoveredObject {
		if stale == (object.Ref{}) {
			stale = ref
			return RecoveredObject{Object: foreign(9, 1, "older"), NeedsProof: needsProof}
		}
		return RecoveredObject{Object: mustGet(t, intact, ref), NeedsProof: needsProof}
	})

	if named, _ := s.lost.List(); !slices.Equal(named, []object.Ref{stale}) || !s.lost.Has(stale) {
		t.Errorf("%v are lost, want %v", named, stale)
	}

	want := lossKeys
	if needsProof {
		_, err := s.Get(stale)
		wantError(t, err, ErrSealed)
		mustSucceed(t, s.lost.Accept())
		want--
	}
	if n := len(checkPartition(t, s, 0)); n != want {
		t.Errorf("%d keys are left, want %d", n, want)
	}
}

// Pebble v2.1.7 searches a damaged block for a flipped bit at every read, which takes seconds if
// the block is large. The store must fail all later reads before that search, until the block is
// intact again.
func TestPebbleRejectsADamagedBlockOnlyOnce(t *testing.T) {
	for _, finder := range []string{"read", "scrub"} {
		t.Run(finder, func(t *testing.T) {
			fs, ref := vfs.NewCrashableMem(), testRef(1, "k")
			s := mustOpen(t, small(fs))
			mustPut(t, s, ref, nil, string(noise(1, 8<<10)))
			mustSucceed(t, s.flush())
			table := newestTable(t, s, keys.KindData)
			mustClose(t, s)

			const offset = 1000
			s = openFor(t, small(fs))
			damage(t, fs, table, offset)

			if finder == "read" {
				_, err := s.Get(ref)
				wantError(t, err, ErrCorrupt)
			} else {
				_, err := s.repairer.inspectTable(s.dir.Path(fs.PathBase(table)))
				mustSucceed(t, err)
			}

			_, err := s.Get(ref)
			wantError(t, err, ErrCorrupt)
			if !strings.Contains(err.Error(), "still does not match") {
				t.Errorf("Pebble has checked the block again: %v", err)
			}

			damage(t, fs, table, offset) // This restores the original byte.
			mustGet(t, s, ref)
		})
	}
}

// A power failure at any point of a repair must leave each key readable or damaged, never absent.
func TestPowerFailureDuringRepair(t *testing.T) {
	fs := damagedStore(t, 0.005)
	source := func(ref object.Ref) RecoveredObject {
		var i int
		_, _ = fmt.Sscanf(ref.Key, "key-%d", &i)
		return RecoveredObject{Object: foreign(9, 1, lossValue(0, i)), Confirmed: true}
	}

	scanFails := func(s *Store) (failed bool) {
		for _, err := range s.Scan(0, object.Ref{}) {
			failed = err != nil
		}
		return failed
	}

	for _, after := range atEveryWrite(t, fs, func(fs vfs.FS) {
		s := mustOpen(t, small(fs))
		scanFails(s)
		healAll(t, s, []uint32{0}, source)
		mustClose(t, s)
	}) {
		s := mustOpen(t, small(after))
		if scanFails(s) {
			healAll(t, s, []uint32{0}, source)
		}
		if n := len(checkPartition(t, s, 0)); n != lossKeys {
			t.Fatalf("%d keys are left", n)
		}
		mustClose(t, s)
	}
}

// A partition that lost rows retires its actor. Other partitions keep their actors.
func TestActorAfterLoss(t *testing.T) {
	s := openFor(t, small(damagedStore(t, 0.005)))
	s.ConfirmIdentity()
	actor := func(p uint32) version.Actor {
		return mustPut(t, s, testRef(p, "new key"), nil, "v").Dot.Actor
	}

	kept := func(p uint32) version.Actor {
		return mustGet(t, s, testRef(p, key(lossKeys-1))).Siblings[0].Dot.Actor
	}

	if lost := readAll(t, s); lost[0] == 0 || len(lost) != 1 {
		t.Fatalf("lost %v", lost)
	}
	waittest.Eventually(t, "the damage is found", func() bool { return len(s.repairer.Damaged()) > 0 })
	if actor(5) != kept(5) {
		t.Error("an intact partition changed its actor")
	}

	now := actor(0)
	if now == kept(0) {
		t.Error("a partition that lost rows kept its actor")
	}

	readAll(t, s)
	if actor(0) != now {
		t.Error("one loss was counted several times")
	}
}

// The row's value is not a valid object encoding.
func TestUndecodableRow(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	b := s.engine.db.NewBatch()
	_ = b.Set(keys.AppendData(nil, testRef(2, "k")), []byte("nonsense"), nil)
	_ = b.Set(keys.AppendLeaf(nil, 3, 7), []byte("nonsense"), nil)
	_ = b.Set(keys.AppendLeaf(nil, 4, merkle.Leaves), appendLeaf(nil, merkle.Node{}), nil)
	_ = b.Set(append(keys.AppendPrefix(nil, keys.KindIndex, 5), "\x00\x07no bucket"...), nil, nil)
	s.engine.saveRows(b)

	_, err := s.Get(testRef(2, "k"))
	wantError(t, err, ErrCorrupt)
	for p := uint32(3); p <= 4; p++ {
		_, err = s.Leaves(p)
		wantError(t, err, ErrCorrupt)
	}

	err = nil
	for _, err = range s.LeafKeys(5, 7) {
	}
	wantError(t, err, ErrCorrupt)
	if got := lostPartitions(s); !slices.Equal(got, []uint32{2, 3, 4, 5}) {
		t.Errorf("%v are named", got)
	}

	// A partition that was dropped can lose rows again.
	if err := s.DropPartition(2); err != nil {
		t.Fatal(err)
	}

	healAll(t, s, []uint32{3, 4, 5}, noCopy)
	b = s.engine.db.NewBatch()
	_ = b.Set(keys.AppendData(nil, testRef(2, "k")), []byte("nonsense"), nil)
	s.engine.saveRows(b)

	_, err = s.Get(testRef(2, "k"))
	wantError(t, err, ErrCorrupt)
	healAll(t, s, []uint32{2}, noCopy)
}

func content(t *testing.T, fs vfs.FS, name string) []byte {
	t.Helper()
	f, err := fs.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	b, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestDamagedSpan(t *testing.T) {
	for far := range uint32(40) {
		for bad := range far + 1 { // distances 1 to bad cannot be read
			probes := 0
			n := damagedSpan(far, func(n uint32) bool {
				probes++
				if n > far {
					t.Errorf("looked at %d of %d", n, far)
				}
				return n > bad
			})
			if n != bad || probes > 14 {
				t.Errorf("leaps over %d of %d in %d probes, want %d", n, far, probes, bad)
			}
		}
	}
}

// However many keys are lost, a repair completes. It keeps the damaged tables until the loss is
// accepted.
func TestLostKeyListOverflow(t *testing.T) {
	fs := damagedStore(t, 0.005)
	s := mustOpen(t, small(fs))
	full := (*lostList)(nil).clone()
	for i := 0; full.add(testRef(9, strings.Repeat("k", 500)+key(i)), object.Object{}); i++ {
		continue
	}

	if err := s.lost.save(lostKeysRecord, full.encode()); err != nil {
		t.Fatal(err)
	}

	unreadable := readAll(t, s)[0]
	healAll(t, s, []uint32{0}, noCopy)
	mustClose(t, s)

	s = openFor(t, small(fs))
	if named, unnamed := s.lost.List(); len(named) != len(full.named) || !slices.Contains(unnamed, 0) {
		t.Errorf("%d keys and the partitions %v are lost", len(named), unnamed)
	}

	left := len(checkPartition(t, s, 0))
	if unreadable == 0 || left != lossKeys-unreadable || readAll(t, s)[0] != unreadable {
		t.Errorf("%d keys were unreadable, and %d are left", unreadable, left)
	}

	kept := s.dir.Path(beforeRepairPrefix + "000001")
	names, _ := fs.List(kept)
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") }) {
		t.Errorf("%s holds %v", kept, names)
	}

	if err := s.lost.Accept(); err != nil {
		t.Fatal(err)
	}
	if _, err := fs.Stat(kept); err == nil {
		t.Errorf("%s is still there", kept)
	}
}

// A page that passed over a lost key would report that key as absent.
func TestListingDoesNotPassOverLostKeys(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	for _, name := range []string{"a", "c", "e"} {
		mustPut(t, s, testRef(0, name), nil, "v")
	}

	// The key c has a row, so it is served although it may be stale.
	if err := s.lost.Add([]object.Ref{testRef(0, "c"), testRef(0, "d")}, []uint32{1}); err != nil {
		t.Fatal(err)
	}

	list, err := s.List(testRef(0, "a").Bucket, "")
	if err != nil {
		t.Fatal(err)
	}
	defer list.Close()

	for _, c := range []struct {
		partition uint32
		span      object.Span
		limit     int
		want      error
	}{
		{0, object.Span{}, 2, nil},
		{0, object.Span{}, 3, ErrCorrupt},
		{0, object.Span{}, 9, ErrCorrupt},
		{0, object.Span{Reverse: true}, 1, nil},
		{0, object.Span{Reverse: true}, 2, ErrCorrupt},
		{0, object.Span{Before: "d"}, 9, nil},
		{0, object.Span{After: "d"}, 9, nil},
		{1, object.Span{}, 9, ErrCorrupt},
		{2, object.Span{}, 9, nil},
	} {
		if _, err := list.Read(c.partition, c.span, c.limit); !errors.Is(err, c.want) {
			t.Errorf("partition %d, %+v, limit %d: got %v, want %v", c.partition, c.span, c.limit, err, c.want)
		}
	}
}

// A new row would hide the loss of a key from its readers. If no replica had a copy, only another
// owner may therefore create that row before the loss is accepted.
func TestSealedKeyAcceptsOnlyAnOwnersCopy(t *testing.T) {
	o := hinting(vfs.NewMem())
	s := mustOpen(t, o)

	named, unnamed := testRef(1, "named"), testRef(2, "unnamed")
	intact, absent, unsealed := testRef(2, "intact"), testRef(1, "absent"), testRef(3, "unsealed")
	mustPut(t, s, intact, nil, "v")
	mustSucceed(t, s.lost.Add([]object.Ref{named, unsealed}, []uint32{2}, 1, 2))

	mustClose(t, s)
	s = openFor(t, o)

	for _, ref := range []object.Ref{named, unnamed} {
		_, err := s.Put(ref, nil, object.Sibling{Value: []byte("v")})
		wantError(t, err, ErrSealed)
		_, err = s.Merge(ref, foreign(1, 1, "old"))
		wantError(t, err, ErrSealed)
		_, err = s.Get(ref)
		wantError(t, err, ErrSealed)
	}

	for _, ref := range []object.Ref{intact, absent, unsealed} {
		mustPut(t, s, ref, nil, "v")
	}
	mustPutHint(t, s, hintName{testTarget(1), named}, nil, object.Sibling{Value: []byte("v")})

	w := Write{Ref: unnamed, Object: foreign(1, 1, "copy"), FromOwner: true}
	s.Apply([]*Write{&w})
	mustSucceed(t, w.Err)
	mustGet(t, s, unnamed)

	mustSucceed(t, s.lost.Accept())
	mustPut(t, s, named, nil, "v")
}

// A seal must not outlast the keys that were read again, or it would apply to a later loss.
func TestSealEndsWithTheLastLostKey(t *testing.T) {
	l := newLostList()
	l.addName(testRef(1, "k"))
	l.sealed[1], l.sealed[2] = true, true

	decoded, err := decodeLostList(l.encode())
	if err != nil || !decoded.sealed[1] || decoded.sealed[2] {
		t.Errorf("the decoded seals are %v with the error %v, want only partition 1", decoded.sealed, err)
	}
}
