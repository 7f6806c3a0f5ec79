package backupcmd

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

func TestKeyLogMatchesAMap(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 1))
		l := newKeyLog(8 + rng.IntN(400))
		defer l.close()

		var want repeatedKeys
		lastLine := map[string]int64{}
		for line, distinct := int64(1), 1<<rng.IntN(20); line <= 300; line++ {
			key := fmt.Sprint(rng.IntN(distinct))
			if err := l.add(key, line); err != nil {
				t.Fatal(err)
			}

			if earlier, ok := lastLine[key]; ok {
				if want.count++; want.count == 1 || earlier < want.firstLine {
					want.firstLine, want.laterLine = earlier, line
				}
			}
			lastLine[key] = line
		}

		if got, err := l.findRepeats(); err != nil || got != want {
			t.Errorf("seed %d: got %+v and the error %v, want %+v", seed, got, err, want)
		}
	}
}
