//go:build !linux

package quorumd

import "time"

var start = time.Now()

// sinceBoot lets programs compile on a developer's machine. The sidecar runs only on Linux, and
// must share its kernel with the program.
func sinceBoot() time.Duration {
	return time.Since(start)
}
