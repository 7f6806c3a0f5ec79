package linear

import "testing"

func TestCheckSerial(t *testing.T) {
	transfer := func(began, ended int64, o outcome) *transaction {
		parts := []part{{kind: addPart, account: 0, amount: 5}, {kind: addPart, account: 1, amount: 5}}
		return &transaction{parts: parts, began: began, ended: ended, outcome: o}
	}
	read := func(began int64, amounts ...int64) *transaction {
		r := &transaction{began: began, ended: began + 1, outcome: done}
		for account, n := range amounts {
			r.parts = append(r.parts, part{kind: getPart, account: account, result: &balance{n != 0, n}})
		}
		return r
	}
	refusal := func(namesSecond bool) *transaction {
		parts := []part{{kind: checkPart, hasFailed: true}, {kind: checkPart, account: 1, hasFailed: namesSecond}}
		return &transaction{parts: parts, began: 1, ended: 2, outcome: rejected, namesFailures: true}
	}

	for name, c := range map[string]struct {
		history []*transaction
		isValid bool
	}{
		"a whole transaction":            {[]*transaction{transfer(1, 9, done), read(2, 0, 0), read(4, 5, 5)}, true},
		"half a transaction":             {[]*transaction{transfer(1, 9, done), read(2, 5, 0)}, false},
		"a stale read":                   {[]*transaction{transfer(1, 2, done), read(3, 0, 0)}, false},
		"a late unknown outcome":         {[]*transaction{transfer(1, 2, unknown), read(3, 0, 0), read(5, 5, 5)}, true},
		"an unknown outcome twice":       {[]*transaction{transfer(1, 2, unknown), read(3, 10, 10)}, false},
		"a refusal with all its reasons": {[]*transaction{refusal(true)}, true},
		"a refusal that omits a reason":  {[]*transaction{refusal(false)}, false},
	} {
		if rule := checkSerial(c.history); (rule == "") != c.isValid {
			t.Errorf("%s: the violation is %q", name, rule)
		}
	}
}
