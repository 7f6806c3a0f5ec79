package datatype

import (
	"slices"
	"strings"
	"testing"

	"starling/store/object"
)

// until applies a put or patch that sets the key's expiry.
func (r *mapReplica) until(expiresMS int64, text string) *mapReplica {
	r.t.Helper()
	return r.apply(withExpiry(expiresMS, mutationOf(text)))
}

func withExpiry(expiresMS int64, m Mutation) Mutation {
	switch op := m.Op.(type) {
	case *Put:
		op.ExpiresMS = expiresMS
	case *Patch:
		op.ExpiresMS = expiresMS
	}

	return m
}

func (r *mapReplica) wantExpiry(wantMS int64) *mapReplica {
	r.t.Helper()
	if live := r.read().Live; len(live) != 1 || live[0].ExpiresMS != wantMS {
		r.t.Errorf("the map is %+v, want it to expire at %d", live, wantMS)
	}
	return r
}

func (r *mapReplica) at(nowMS int64) *mapReplica {
	*r.nowMS = nowMS
	return r
}

// One side renews a cart in time, with or without a copy of it. The other side finds it expired.
func TestRenewalInTimeLosesNothing(t *testing.T) {
	for _, tc := range []struct{ write, alone, want string }{
		{`increment /milk 1`, `{"milk":1}`, `{"milk":11,"tags":[0,1],"tea":1}`},
		{`add-to-set /tags 2`, `{"tags":[2]}`, `{"milk":10,"tags":[0,1,2],"tea":1}`},
		{`{"bread":1}`, `{"bread":1}`, `{"bread":1,"milk":10,"tags":[0,1],"tea":1}`},
		{`PUT {"bread":1}`, `{"bread":1}`, `{"bread":1,"milk":10,"tags":[0,1],"tea":1}`},

		// These writes name what they remove.
		{`set /milk 3`, `{"milk":3}`, `{"milk":3,"tags":[0,1],"tea":1}`},
		{`remove-from-set /tags 1`, ``, `{"milk":10,"tags":[0],"tea":1}`},
		{`DELETE`, ``, `{"tea":1}`},
	} {
		t.Run(tc.write, func(t *testing.T) {
			for _, hasCopy := range []bool{false, true} {
				expired := newMapReplica(t)
				renewed := expired.fork(1)
				expired.until(2000, `increment /milk 10; set /tags [0,1]`)
				if hasCopy {
					renewed.merge(expired)
				}

				renewed.until(4000, `increment /tea 1`).at(3000).until(9000, `[]`)
				expired.at(5000).until(9000, tc.write).want(tc.alone)
				expired.merge(renewed).want(tc.want).do(`[]`).want(tc.want).at(9000).want(``)
			}
		})
	}
}

func TestContextCoversOnlyTheLifetimeThatWasRead(t *testing.T) {
	r := newMapReplica(t).until(2000, `increment /milk 10; set /a 1`)
	renewed := r.fork(1).until(9000, `increment /tea 1`)
	before := r.read().Context
	after := r.at(5000).until(9000, `increment /milk 1`).read().Context

	r.fork(2).apply(withContext(before, `DELETE`)).merge(renewed).want(`{"milk":1,"tea":1}`)
	r.merge(renewed).apply(withContext(after, `PUT {"b":1}`)).want(`{"a":1,"b":1,"milk":10,"tea":1}`)
	r.apply(withContext(r.result().Context, `DELETE`)).want(`{"a":1,"milk":10,"tea":1}`)
}

func TestExpiredDataStaysHidden(t *testing.T) {
	r := newMapReplica(t).until(9000, `increment /n 10`)
	stale := r.fork(1)
	r.until(2000, `[]`).at(2000).until(9000, `increment /n 1`).merge(stale).want(`{"n":1}`)

	// A node whose clock is behind must not join the two lifetimes.
	r.at(1500).want(`{"n":1}`).do(`increment /n 1`).at(3000).want(`{"n":2}`)
}

func TestPatchWithoutACopyKeepsExpiryAndMetadata(t *testing.T) {
	meta := []object.Field{{Name: "user", Value: "ada"}}
	owner := newMapReplica(t)
	fallback := owner.fork(1)
	fallback.target.Reach = ReachedNoOwner

	owner.apply(Mutation{Op: &Put{Value: []byte(`{"a":1}`), Meta: meta, ExpiresMS: 2000}})
	for range 2 {
		owner.merge(fallback.do(`increment /n 1`))
		if got := owner.read().Live[0]; got.ExpiresMS != 2000 || !slices.Equal(got.Meta, meta) {
			t.Errorf("the map expires at %d and has the metadata %v", got.ExpiresMS, got.Meta)
		}
		owner.do(`[]`)
	}

	owner.want(`{"a":1,"n":2}`).at(2000).want(``)
}

func TestDropGarbage(t *testing.T) {
	drop := func(r *mapReplica, proven object.Object, beforeMS int64) bool {
		u, ok := DropGarbage(r.object, proven, r.mint(), beforeMS)
		if ok {
			r.object, _ = r.object.Update(u.Supersedes, u.Sibling, object.Limits{})
		}
		return ok
	}

	r := newMapReplica(t).until(2000, `increment /expired 1; set /a 1`)
	r.at(3000).until(9000, `increment /removed 1; increment /n 1`)
	old := r.fork(1)
	r = r.fork(2).do(`remove /removed`)
	if !HasGarbage(r.object) || !r.object.Siblings[0].HasGarbage() {
		t.Fatal("the map reports no garbage")
	}

	if drop(r, old.object, 2500) {
		t.Error("garbage was dropped although a renewal or an increment may still arrive")
	}
	if !drop(r, r.object, 4000) || len(stateOf(r.object).root.children) != 1 || r.object.Siblings[0].HasGarbage() {
		t.Error("the map still has garbage")
	}
	r.merge(old).want(`{"n":1}`).at(9000).want(``)
}

func TestMergedBackupDoesNotRenewExpiredFields(t *testing.T) {
	saved := newMapReplica(t).fork(9).do(`set /saved 1`)
	r := newMapReplica(t).until(2000, `set /expired 1`).at(3000).do(`PUT {"new":1}`)

	restorer := Restorer{Origin: NewOrigin("from", "to", "id", 1500), NowMS: 4000}
	r.object, _ = restorer.Merge(Map, r.object, saved.object)
	r.at(4000).want(`{"new":1,"saved":1}`)
}

func TestPatchesWithoutACopyDoNotReviveAnExpiredMap(t *testing.T) {
	owner := newMapReplica(t)
	fallback := owner.fork(1)
	fallback.target.Reach = ReachedNoOwner

	owner.until(2000, `set /secret 1`)
	fallback.at(1500).do(`set /a 1`).at(2500).do(`set /b 1`)
	owner.merge(fallback).at(9000).want(`{"b":1}`).do(`[]`).merge(fallback.do(`[]`)).want(`{"b":1}`)
}

func TestExpiredDataCountsTowardsTheSizeLimit(t *testing.T) {
	text := `"` + strings.Repeat("x", 600) + `"`
	r := newMapReplica(t)
	r.target.MaxObjectBytes = 1000

	wantErr(t, r.until(2000, `set /a `+text).at(3000).try(mutationOf(`set /b `+text)), ErrMapFull)
	r.do(`DELETE`, `set /b `+text)
}

// The fallback's share of n has increments from before and after an expiry that it cannot read.
func TestIncrementWithoutACopySurvivesAnEarlierExpiry(t *testing.T) {
	for _, isHandedOffEarly := range []bool{false, true} {
		owner := newMapReplica(t)
		fallback := owner.fork(1)
		fallback.target.Reach = ReachedNoOwner

		owner.until(2000, `increment /n 100; set /secret 1`)
		fallback.at(1500).do(`increment /n 1; increment /early 1`)
		if isHandedOffEarly {
			owner.merge(fallback).do(`[]`)
		}

		fallback.at(2500).do(`increment /n 10`)
		context := owner.merge(fallback).want(`{"n":11}`).read().Context
		owner.do(`[]`).merge(fallback.do(`increment /n 20`)).want(`{"n":31}`)

		u, _ := DropGarbage(owner.object, owner.object, owner.mint(), 3000)
		owner.object, _ = owner.object.Update(u.Supersedes, u.Sibling, object.Limits{})
		owner.want(`{"n":31}`).apply(withContext(context, `remove /n`)).want(`{"n":20}`)
	}
}

// A fallback patches a key without a TTL, and later renews it twice. Only the time of the first
// renewal decides whether the owner's data has expired.
func TestRenewalWithoutACopyRevivesNothing(t *testing.T) {
	for renewedMS, want := range map[int64]string{1800: `{"a":1,"b":1,"c":1,"old":1}`, 2500: `{"b":1,"c":1}`} {
		owner := newMapReplica(t)
		fallback := owner.fork(1)
		fallback.target.Reach = ReachedNoOwner

		owner.until(2000, `set /old 1`)
		fallback.at(1500).do(`set /a 1`)
		fallback.at(renewedMS).until(5000, `set /b 1`).at(3000).until(6000, `set /c 1`)

		owner.merge(fallback).at(5500).want(want)
	}
}

// A delete ends the renewal that it has seen, but the key was alive until then.
func TestDeletedRenewalCountsUntilTheDelete(t *testing.T) {
	for deletedMS, want := range map[int64]string{2500: `{"new":1}`, 4000: `{"new":1,"old":1}`} {
		r := newMapReplica(t)
		other := r.fork(1).until(9000, `set /other 1`)

		r.until(2000, `set /old 1`).at(3000).until(6000, `set /new 1`)
		other.at(deletedMS).do(`DELETE`)
		r.merge(other).at(5000).want(want).do(`[]`).want(want).at(6000).want(``)
	}
}

func TestPatchWithoutACopyOutlivesADelete(t *testing.T) {
	owner := newMapReplica(t)
	fallback := owner.fork(1)
	fallback.target.Reach = ReachedNoOwner

	owner.do(`set /a 1`)
	fallback.at(2000).do(`set /b 1`)
	owner.at(3000).do(`DELETE`).merge(fallback).at(4000).want(`{"b":1}`)
}

func TestFrequentDeletesDoNotGrowAMap(t *testing.T) {
	r := newMapReplica(t)
	for nowMS := int64(2000); nowMS < 4000; nowMS += 10 {
		r.at(nowMS).do(`set /a 1`).at(nowMS + 5).do(`DELETE`)
	}

	if n := len(stateOf(r.object).periods); n > manyLifetimes {
		t.Errorf("the map has %d periods", n)
	}
}

// "A write replaces the periods that it has seen" (docs/design/maps.md), and no others.
func TestWriteKeepsARenewalThatItHasNotSeen(t *testing.T) {
	for _, renewal := range []string{`increment /tea 1`, `[]`} {
		for _, write := range []string{`PUT {"milk":2}`, `set /milk 2`} {
			r := newMapReplica(t).until(2000, `set /milk 1`)
			stale := r.read().Context

			r.until(9000, renewal).apply(withExpiry(2000, withContext(stale, write))).wantExpiry(9000)
			r.apply(withExpiry(3000, withContext(r.read().Context, write))).wantExpiry(3000)
		}
	}
}

// The response to a put does not show the map, so its client has still not seen the renewal.
func TestContextOfAPutDoesNotCoverAnUnseenRenewal(t *testing.T) {
	r := newMapReplica(t).until(2000, `set /milk 1`)
	context := r.read().Context
	r.until(9000, `[]`)

	for _, put := range []string{`PUT {"milk":2}`, `PUT {"milk":3}`, `PUT {}`} {
		context = r.apply(withExpiry(2000, withContext(context, put))).wantExpiry(9000).result().Context
	}

	if periods := stateOf(r.want(`{}`).object).periods; len(periods) != 2 {
		t.Errorf("the map has the periods %+v, want one for the renewal and one for the last put", periods)
	}
}

// A put writes only what its client has changed ("Contexts" in docs/design/maps.md), so it would
// store a fragment of a map that was deleted or has expired.
func TestPutFailsIfTheMapHasEndedSinceTheRead(t *testing.T) {
	for name, afterRead := range map[string]func(*mapReplica){
		"deleted":               func(r *mapReplica) { r.at(1500).do(`DELETE`) },
		"deleted at once":       func(r *mapReplica) { r.do(`DELETE`) },
		"deleted and recreated": func(r *mapReplica) { r.at(1500).do(`DELETE`).do(`set /c 1`) },
		"expired":               func(r *mapReplica) { r.at(3000) },
		"shortened":             func(r *mapReplica) { r.until(1200, `[]`).at(1500) },
		"expired and recreated": func(r *mapReplica) { r.at(3000).do(`set /c 1`) },
		"expired and deleted":   func(r *mapReplica) { r.at(3000).do(`DELETE`) },
		"purged":                func(r *mapReplica) { r.at(3000).object = object.Object{} },
		"purged and recreated": func(r *mapReplica) {
			r.at(3000).object = object.Object{}
			r.do(`set /c 1`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			const put = `PUT {"a":1,"b":3}`
			r := newMapReplica(t).until(2000, `PUT {"a":1,"b":2}`)
			ofPut, ofGet := r.result().Context, r.read().Context
			afterRead(r)

			wantErr(t, r.try(withContext(ofGet, put)), ErrMapGone)
			wantErr(t, r.try(withContext(ofPut, put)), ErrMapGone)

			r.fork(1).apply(withContext(ofGet, `set /b 3`))
			r.apply(withContext(r.read().Context, put)).want(`{"a":1,"b":3}`)
			r.apply(withContext(r.result().Context, `PUT {"a":1}`)).want(`{"a":1}`)
		})
	}
}

func TestPutSucceedsIfTheMapWasRenewed(t *testing.T) {
	r := newMapReplica(t).until(2000, `PUT {"a":1,"b":2}`)
	put := withContext(r.read().Context, `PUT {"a":1,"b":3}`)

	r.until(9000, `[]`).at(3000).apply(put).want(`{"a":1,"b":3}`)
}

func TestPutMergesWithADeleteThatItCannotReach(t *testing.T) {
	for put, want := range map[string]string{`PUT {"a":1,"b":3}`: `{"b":3}`, `PUT {"a":1,"b":2}`: ``} {
		r := newMapReplica(t).do(`PUT {"a":1,"b":2}`)
		deleted := r.fork(1).do(`DELETE`)

		r.apply(withContext(r.read().Context, put)).merge(deleted).want(want)
	}
}

// A patch has no expiry only if its bucket has no TTL; see "Expiring keys with a TTL" in
// docs/build/buckets.md.
func TestPatchRemovesAnExpiryFromTheBucketsTTL(t *testing.T) {
	renewal := func(body string) Mutation {
		return Mutation{Op: &Patch{Body: []byte(body), ExpiresMS: 2000, IsExpiryDefault: true}, Scope: SupersedeRead}
	}

	r := newMapReplica(t)
	fallback := r.fork(1)
	fallback.target.Reach = ReachedNoOwner

	// A delete renews nothing, but must not forget where the expiry came from.
	ordered := r.apply(renewal(`{"a":1}`)).read().Context
	r.apply(renewal(`{"b":1}`)).apply(withContext(ordered, `DELETE`)).wantExpiry(2000)
	r.fork(2).do(`set /c 1`).wantExpiry(0)

	fallback.do(`set /c 1`).at(3000).do(`set /d 1`)
	r.merge(fallback).wantExpiry(0).want(`{"b":1,"c":1,"d":1}`)
}

func TestBucketsTTLReplacesAChosenExpiryOnlyInAPut(t *testing.T) {
	patch := func(expiresMS int64) Mutation {
		op := &Patch{Body: []byte(`{"b":1}`), ExpiresMS: expiresMS, IsExpiryDefault: true}
		return Mutation{Op: op, Scope: SupersedeRead}
	}
	put := Mutation{Op: &Put{Value: []byte(`{}`), ExpiresMS: 3000, IsExpiryDefault: true}, Scope: SupersedeRead}

	r := newMapReplica(t).until(5000, `set /a 1`)
	r.apply(patch(2000)).wantExpiry(5000).apply(patch(9000)).wantExpiry(5000)
	r.apply(put).wantExpiry(3000).apply(patch(4000)).wantExpiry(4000)

	// A chosen expiry ends with its key.
	r.until(5000, `[]`).at(6000).apply(patch(9000)).wantExpiry(9000)

	// No client can choose that a map is permanent, so this map is older than the bucket's TTL.
	newMapReplica(t).do(`set /a 1`).apply(patch(9000)).wantExpiry(9000)

	// A node without a copy cannot shorten the chosen expiry.
	r = newMapReplica(t)
	fallback := r.fork(1)
	fallback.target.Reach = ReachedNoOwner
	r.until(5000, `set /a 1`).merge(fallback.apply(patch(2000))).apply(patch(3000)).wantExpiry(5000)
}
