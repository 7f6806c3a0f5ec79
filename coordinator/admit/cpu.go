package admit

import (
	"io/fs"
	"runtime"
	"strconv"
	"strings"
	"time"
)

const (
	// The CPUs are busy if this fraction of their time is used.
	busyFraction = 0.8
	// Linux reports CPU time in ticks, so a measurement must span several of them.
	tick, cpuInterval = 10 * time.Millisecond, 150 * time.Millisecond
)

// NewCPUMonitor returns a function for [Options.IsCPUBusy], which is not safe for concurrent use.
// It reports whether the machine's CPUs have recently been busy, or the CPUs that this process may
// use. proc is Linux's /proc. If it cannot be read, the result is always false.
func NewCPUMonitor(proc fs.FS) func() bool {
	last, isBusy := readCPUTimes(proc), false

	return func() bool {
		if time.Since(last.at) < cpuInterval {
			return isBusy
		}

		now := readCPUTimes(proc)
		used, spare := now.used-last.used, now.spare-last.spare
		allowed := float64(runtime.GOMAXPROCS(0)) * float64(now.at.Sub(last.at)/tick)

		isBusy = used > busyFraction*(used+spare) || now.own-last.own > busyFraction*allowed
		last = now
		return isBusy
	}
}

// cpuTimes holds the CPU time of the machine and of this process, in ticks.
type cpuTimes struct {
	at               time.Time
	used, spare, own float64
}

// readCPUTimes parses the files that proc_stat(5) and proc_pid_stat(5) describe.
func readCPUTimes(proc fs.FS) cpuTimes {
	const user, nice, system, idle, iowait, irq, softirq, steal = 1, 2, 3, 4, 5, 6, 7, 8
	const utime, stime = 11, 12 // counted from the field after the program's name

	machine, _ := fs.ReadFile(proc, "stat") // A missing file has no fields.
	process, _ := fs.ReadFile(proc, "self/stat")
	totals, _, _ := strings.Cut(string(machine), "\n")
	afterName := string(process[strings.LastIndexByte(string(process), ')')+1:])

	return cpuTimes{
		at:    time.Now(),
		used:  sumFields(totals, user, system, irq, softirq, steal),
		spare: sumFields(totals, nice, idle, iowait),
		own:   sumFields(afterName, utime, stime),
	}
}

func sumFields(line string, indexes ...int) (sum float64) {
	fields := strings.Fields(line)
	for _, i := range indexes {
		if i < len(fields) {
			n, _ := strconv.ParseFloat(fields[i], 64) // A malformed field counts as 0.
			sum += n
		}
	}
	return sum
}
