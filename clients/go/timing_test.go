package quorumd

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestTimingsAreThoseOfTheOtherLibraries(t *testing.T) {
	vectors, err := os.ReadFile("../../src/client/timings.txt")
	if err != nil {
		t.Fatal(err)
	}
	parse := func(milliseconds string) time.Duration {
		length, err := time.ParseDuration(milliseconds + "ms")
		if err != nil {
			t.Fatal(err)
		}
		return length
	}

	for _, line := range strings.Split(strings.TrimSpace(string(vectors)), "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(line, "#") {
			continue
		}
		var ttl time.Duration
		if words[1] != "-" {
			// In Go, zero means the default. One nanosecond more is rounded away.
			ttl = parse(words[1])
			if ttl == 0 {
				ttl = time.Nanosecond
			}
		}
		times, err := newTiming(parse(words[0]), ttl)

		if limit, ok := map[string]string{"needs": "at least", "allows": "at most"}[words[2]]; ok {
			if !strings.HasSuffix(fmt.Sprint(err), fmt.Sprint(limit, " ", parse(words[3]))) {
				t.Errorf("%s: %v", line, err)
			}
			continue
		}
		outage := times.renewWithin - 2*times.renewEvery()
		derived := []time.Duration{times.step(), times.renewWithin, times.renewEvery(),
			times.retryEvery(), outage, times.firstStepAgeMax()}
		for column, length := range derived {
			if err != nil || length != parse(words[2+column]) {
				t.Errorf("%s: column %d is %v, %v", line, 3+column, length, err)
			}
		}
	}
}
