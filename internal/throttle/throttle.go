package throttle

import "time"

const (
	// EasyPressure is the pressure above which the share of background work begins to fall.
	EasyPressure = 0.5
	// MinBytesPerSecond is the rate of the class [Repair] on a saturated node.
	MinBytesPerSecond = 64 << 10
	// MaxRest bounds the result of [Class.Rest].
	MaxRest = time.Second
)

// Yielding maps a pressure to a factor that is 1 up to [EasyPressure], and then falls linearly to 0.
func Yielding(pressure float64) float64 {
	return min(max((1-pressure)/(1-EasyPressure), 0), 1)
}

// A Class says how one kind of background work yields. On an idle node no class yields anything.
type Class struct {
	// Busy is the share, from 0 to 1, that the work keeps once the node serves requests. Above
	// [EasyPressure] it falls with the square of [Yielding], because requests suffer long before a
	// node is saturated.
	Busy float64
	// Floor is the share that the work always keeps.
	Floor float64
	// FloorBytes is a rate in bytes per second that the work always keeps, if its limit allows.
	FloorBytes int64
}

var (
	// Repair is the class of work that restores replicas. It yields only under high pressure.
	Repair = Class{Busy: 1, FloorBytes: MinBytesPerSecond}
	// Constant is the class of work that does not yield.
	Constant = Class{Busy: 1, Floor: 1}
)

// Share returns the share, from 0 to 1, that the work keeps under a pressure.
func (c Class) Share(pressure float64) float64 {
	if pressure <= 0 {
		return 1
	}
	f := Yielding(pressure)
	return max(c.Busy*f*f, c.Floor)
}

// Rate returns what remains of a limit under a pressure. Both are in bytes per second.
func (c Class) Rate(pressure float64, limit int64) float64 {
	return max(float64(limit)*c.Share(pressure), float64(min(limit, c.FloorBytes)))
}

// Rest returns how long to pause after working for some time, so that the work keeps to its share
// of the time. The result is at most [MaxRest]. The class must have a Floor.
func (c Class) Rest(worked time.Duration, pressure float64) time.Duration {
	return min(time.Duration(float64(worked)*(1/c.Share(pressure)-1)), MaxRest)
}
