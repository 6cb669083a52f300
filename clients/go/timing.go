package quorumd

import (
	"fmt"
	"time"
)

const (
	// The first part of a step without a TTL.
	defaultRenewWithin = 4 * time.Second
	// Bounds the time until a leader learns of a move or a pause.
	renewEveryMax = 500 * time.Millisecond
	// How long a Raft election interrupts renewals at the default timings.
	raftElection = 1200 * time.Millisecond
	// Sidecars refuse a shorter TTL for a candidate, and a longer step.
	leadTTLMin = 2 * time.Second
	stepMax    = 12 * time.Hour
)

// A timing has the times of the steps that one call of Lead requests. A renewal must be granted
// within the first part of a step, and the second part is the grace.
//
// All libraries have the same rules, which src/client/timings.txt checks.
type timing struct {
	// A zero ttl leaves the TTL to the sidecar.
	ttl   time.Duration
	grace time.Duration
	// The work stops this long after the last granted request was sent.
	renewWithin time.Duration
}

func newTiming(grace, ttl time.Duration) (timing, error) {
	if graceMax := stepMax - defaultRenewWithin; grace < 0 || grace > graceMax {
		return timing{}, fmt.Errorf("a Grace of %v is invalid: use 0s to %v", grace, graceMax)
	}
	grace = roundUp(grace)
	if ttl == 0 {
		return timing{grace: grace, renewWithin: defaultRenewWithin}, nil
	}

	if largest := stepMax * 6 / 5; ttl > largest {
		return timing{}, fmt.Errorf("a TTL of %v is too long: use at most %v", ttl, largest)
	}
	// The outage that stops no work is three quarters of a short renewWithin.
	smallest := roundUp((grace + raftElection*4/3) * 6 / 5)
	if smallest < leadTTLMin {
		smallest = leadTTLMin
	}
	if ttl < smallest {
		return timing{}, fmt.Errorf("a TTL of %v is too short for a Grace of %v, because a Raft "+
			"election could stop the work: use at least %v", ttl, grace, smallest)
	}

	// The longest step that a TTL covers is five sixths of it.
	ttl = roundDown(ttl)
	return timing{ttl: ttl, grace: grace, renewWithin: roundDown(ttl*5/6) - grace}, nil
}

// step returns the parameter "for".
func (t timing) step() time.Duration {
	return t.renewWithin + t.grace
}

func (t timing) renewEvery() time.Duration {
	return shorter(roundDown(t.renewWithin/8), renewEveryMax)
}

// retryEvery returns the shortest time from a renewal that has failed to the next one.
func (t timing) retryEvery() time.Duration {
	return roundDown(t.renewEvery() * 2 / 5)
}

// firstStepAgeMax returns the age from which a first step begins no work. A step can be old,
// because an agent repeats a waiting request at its next member. With a TTL, the step must leave
// time for a renewal that is just as slow.
func (t timing) firstStepAgeMax() time.Duration {
	if t.ttl == 0 {
		return t.renewWithin
	}
	return t.renewWithin / 2
}

// trusted returns the part of a lease's validity that may be counted on this host's clock, which
// NTP can slow down.
func trusted(validForMs int64) time.Duration {
	return time.Duration(validForMs) * time.Millisecond * 15 / 16
}

func roundDown(length time.Duration) time.Duration {
	return length.Truncate(time.Millisecond)
}

func roundUp(length time.Duration) time.Duration {
	return roundDown(length + time.Millisecond - 1)
}
