package quorumd

import (
	"errors"
	"fmt"
	"net/http"
)

// Test for these errors with [errors.Is].
var (
	// ErrHoldLost means that the work could no longer rely on its lock or leadership.
	ErrHoldLost = errors.New("no longer held")
	// ErrLockHeld means that the lock was not free within [LockOptions.Wait].
	ErrLockHeld = errors.New("the lock is held by another caller")
	// ErrLockNotHeld means that a write was refused because of its [Fence].
	ErrLockNotHeld = errors.New("the token does not hold its lock or election")
	// ErrPreconditionFailed means that a write was refused because of [IfRevision] or [IfAbsent].
	ErrPreconditionFailed = errors.New("the condition is not met")
	// ErrMaybeApplied means that a failed write was applied or may still be. A write that fails
	// with any other error was not applied.
	ErrMaybeApplied = errors.New("the write may have been applied")

	errKeyNotFound   = errors.New("the key does not exist")
	errLeaseNotFound = errors.New("its lease has ended")
	errEmptyName     = errors.New("the name is empty")
)

var errorsByCode = map[string]error{
	"key_not_found":       errKeyNotFound,
	"lease_not_found":     errLeaseNotFound,
	"lock_held":           ErrLockHeld,
	"lock_not_held":       ErrLockNotHeld,
	"precondition_failed": ErrPreconditionFailed,
}

// A Problem is an error that the sidecar has sent. Find it with [errors.As].
type Problem struct {
	// Status is the HTTP status.
	Status int `json:"status"`
	// Code is for programs, such as "forbidden". docs/troubleshooting.md explains each one.
	Code string `json:"code"`
	// Detail is for people.
	Detail string `json:"detail"`
}

func (p *Problem) Error() string {
	return fmt.Sprintf("%s (%d %s)", p.Detail, p.Status, p.Code)
}

// Unwrap returns the error of this package that stands for the code, if there is one.
func (p *Problem) Unwrap() error {
	return errorsByCode[p.Code]
}

// isTransient reports whether a request that has failed may succeed a little later.
func isTransient(err error) bool {
	var problem *Problem
	if !errors.As(err, &problem) {
		return true
	}
	switch problem.Status {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

func wrap(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}

// join returns an error that matches both errors. errors.Join needs Go 1.20.
func join(first, second error) error {
	if second == nil || errors.Is(first, second) {
		return first
	}
	return &joined{first, second}
}

type joined struct{ first, second error }

func (j *joined) Error() string        { return j.first.Error() + ": " + j.second.Error() }
func (j *joined) Is(target error) bool { return errors.Is(j.first, target) }
func (j *joined) As(target any) bool   { return errors.As(j.first, target) }
func (j *joined) Unwrap() error        { return j.second }
