package throttle

import (
	"math"
	"time"
)

const (
	// PressureThreshold is the highest pressure that client latency can cause. A higher pressure
	// means that the node is running out of request slots.
	PressureThreshold = 0.5
	// MinBytesPerSecond is the rate of [Repair] work on a saturated node.
	MinBytesPerSecond = 64 << 10
	// MaxPause is the longest pause that [Class.PauseAfter] returns.
	MaxPause = time.Second
)

// YieldFactor maps a pressure to a factor that is 1 up to [PressureThreshold], and then falls
// linearly to 0.
func YieldFactor(pressure float64) float64 {
	return min(max((1-pressure)/(1-PressureThreshold), 0), 1)
}

// A Class defines how much one kind of background work slows down under pressure. Without pressure,
// every class runs at full speed.
type Class struct {
	// BusyShare is the fraction of full speed, from 0 to 1, that the work keeps at
	// [PressureThreshold]. The share falls exponentially from 1 to BusyShare as the pressure rises
	// to that point. Beyond it, the share is multiplied by the square of [YieldFactor].
	BusyShare float64
	// Floor is the fraction of full speed below which the work is never slowed, however high the
	// pressure.
	Floor float64
	// FloorBytes is the minimum rate in bytes per second, unless the configured limit is lower.
	FloorBytes int64
}

var (
	// Repair is the class of work that restores replicas. It slows down only above
	// [PressureThreshold], so the work needs a second mechanism to yield to delayed clients.
	Repair = Class{BusyShare: 1, FloorBytes: MinBytesPerSecond}
	// Constant is the class of work that never slows down.
	Constant = Class{BusyShare: 1, Floor: 1}
)

// Share returns the fraction of full speed, from 0 to 1, at which the work may run under the given
// pressure.
func (c Class) Share(pressure float64) float64 {
	if pressure <= 0 {
		return 1
	}
	f := YieldFactor(pressure)
	return max(math.Pow(c.BusyShare, min(pressure/PressureThreshold, 1))*f*f, c.Floor)
}

// Rate returns limit reduced for the given pressure. The limit and the result are in bytes per
// second.
func (c Class) Rate(pressure float64, limit int64) float64 {
	return max(float64(limit)*c.Share(pressure), float64(min(limit, c.FloorBytes)))
}

// PauseAfter returns how long to pause after working for the given duration, so that the work uses
// only its share of the time. The result is at most [MaxPause]. The class must have a non-zero
// Floor.
func (c Class) PauseAfter(worked time.Duration, pressure float64) time.Duration {
	return min(time.Duration(float64(worked)*(1/c.Share(pressure)-1)), MaxPause)
}
