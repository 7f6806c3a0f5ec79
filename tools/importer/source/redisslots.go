package source

import (
	"fmt"
	"strings"
)

// redisSlots is the number of hash slots in a Redis or Valkey cluster.
const redisSlots = 16384

// A node that is receiving slots stores their keys, and so writes them to its dump, before it owns
// them. The owner continues to change and delete those keys, so only the owner's dump is valid.

// readImportTask reads Redis's field cluster-asm-task. The field is empty, or has the form
// "ID:SOURCE:TARGET:import:STATE:FIRST-LAST FIRST-LAST".
func (d *rdbFile) readImportTask(task string) {
	const operation, state, ranges = 3, 4, 5
	fields := strings.Split(task, ":")
	switch {
	case task == "":
	case len(fields) <= ranges:
		d.fail(fmt.Errorf("%w: cannot tell which slots the node was receiving from %.200q", errMalformed, task))
	case fields[operation] == "import" && fields[state] != "completed":
		for text := range strings.FieldsSeq(fields[ranges]) {
			var first, last uint64
			if _, err := fmt.Sscanf(text+"\n", "%d-%d\n", &first, &last); err != nil {
				d.fail(fmt.Errorf("%w: slot range %.40q", errMalformed, text))
			}
			d.markIncoming(first, last)
		}
	}
}

// readImportJob reads Valkey's record of a job that imports slots.
func (d *rdbFile) readImportJob() {
	d.string() // the job's name
	for range d.times(d.length()) {
		d.markIncoming(d.length(), d.length())
	}
}

func (d *rdbFile) markIncoming(first, last uint64) {
	if first > last || last >= redisSlots {
		d.fail(fmt.Errorf("%w: slot range %d-%d", errMalformed, first, last))
		return
	}
	if d.incoming == nil {
		d.incoming = make([]bool, redisSlots)
	}

	for slot := first; slot <= last; slot++ {
		d.incoming[slot] = true
	}
}

// skipIfIncoming drops r if the node did not own its slot yet.
func (d *rdbFile) skipIfIncoming(r *Record) {
	if d.incoming == nil {
		return
	}
	if slot := keySlot(r.Key); d.incoming[slot] {
		r.Drop(Skipped, "the node was still receiving its slot; import the dump of the slot's owner",
			fmt.Sprint("slot ", slot))
	}
}

// keySlot returns the hash slot of a key: the CRC-16/XMODEM of the text between its first pair of
// braces or, if there is no such text, of the whole key.
func keySlot(key string) uint16 {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, ok := strings.Cut(rest, "}"); ok && tag != "" {
		key = tag
	}

	var crc uint16
	for i := range len(key) {
		crc ^= uint16(key[i]) << 8
		for range 8 {
			crc = crc<<1 ^ crc>>15*0x1021
		}
	}
	return crc % redisSlots
}
