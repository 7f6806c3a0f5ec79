package throttle

import "time"

const (
	// BusyRate is the number of requests per second at which a node counts as busy, even if no
	// request is in flight when the pressure is sampled.
	BusyRate = 10.0
	// MinBusyPressure is the pressure reported for a busy node that has no request in flight at the
	// moment.
	MinBusyPressure = 1.0 / 1024
	// demandWindow is the minimum interval over which the request rate is measured.
	demandWindow = 500 * time.Millisecond
)

// Demand corrects instantaneous pressure samples using the recent request rate.
//
// A single sample is unreliable. A node that serves thousands of requests per second often has none
// in flight, and a node that serves as a replica may have no clients of its own. Background work
// that relied on such a sample would run at full speed between two requests and delay the second.
//
// The zero value is ready to use.
type Demand struct {
	count uint64 // request count at the start of the window
	began time.Time
	busy  bool // whether the last complete window reached BusyRate
}

// Pressure returns instant, the current pressure from 0 to 1, raised to at least [MinBusyPressure]
// while requests arrive at [BusyRate] or faster. requests is the cumulative number of requests.
func (d *Demand) Pressure(now time.Time, requests uint64, instant float64) float64 {
	if elapsed := now.Sub(d.began); elapsed >= demandWindow {
		d.busy = float64(requests-d.count) >= BusyRate*elapsed.Seconds()
		d.count, d.began = requests, now
	}
	if d.busy {
		return max(instant, MinBusyPressure)
	}
	return instant
}
