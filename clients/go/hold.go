package quorumd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Timers stand still while the host is suspended, so the clock is read at least this often.
const checkEvery = 50 * time.Millisecond

var (
	errExpired  = errors.New("it was not renewed in time")
	errReturned = errors.New("its function has returned")
)

// Work is the function that runs under a lock or as the leader.
//
// It must return within its grace once ctx is done, and only after all goroutines that do its work
// have ended. Nothing interrupts a function that overruns, so pass the token to your storage.
type Work = func(ctx context.Context, hold *Hold) error

// A Hold is the right to work under one token. Goroutines can share it.
type Hold struct {
	fence Fence
	grace time.Duration
	now   func() time.Duration
	// ctx is the work's context.
	ctx    context.Context
	cancel context.CancelFunc
	// valid is done after a loss or the end of the work, but outlasts the caller's context.
	valid      context.Context
	invalidate context.CancelFunc

	mutex sync.Mutex
	// Nobody else holds before the deadline.
	deadline time.Duration
	// A loss is final.
	loss error
}

func (c *Client) newHold(ctx context.Context, fence Fence, deadline, grace time.Duration) *Hold {
	hold := &Hold{fence: fence, grace: grace, now: c.now, deadline: deadline}
	hold.fence.hold = hold
	hold.ctx, hold.cancel = context.WithCancel(ctx)
	hold.valid, hold.invalidate = context.WithCancel(context.Background())
	return hold
}

// Token returns the fencing token, which is greater than those of all earlier holders.
func (h *Hold) Token() uint64 {
	return h.fence.token
}

// Fence returns the condition for writes that only this holder may make.
func (h *Hold) Fence() Fence {
	return h.fence
}

// Remaining returns the time for which nobody else can hold, or 0 after a loss. The time includes
// the grace, and each renewal adds to it.
func (h *Hold) Remaining() time.Duration {
	remaining, _ := h.state()
	return remaining
}

// Check returns an error that matches [ErrHoldLost] after a loss. It only reads the clock.
func (h *Hold) Check() error {
	_, loss := h.state()
	return loss
}

// state reads the clock itself, because no timer may have fired since a pause.
func (h *Hold) state() (remaining time.Duration, loss error) {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	remaining = h.deadline - h.now()
	if remaining <= h.grace {
		h.loseLocked(errExpired)
	}
	if h.loss != nil {
		return 0, h.loss
	}
	return remaining, nil
}

// extend moves the deadline, unless the renewal has come too late for the work.
func (h *Hold) extend(deadline time.Duration) {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	if h.deadline-h.now() <= h.grace {
		h.loseLocked(errExpired)
	} else if h.loss == nil && deadline > h.deadline {
		h.deadline = deadline
	}
}

func (h *Hold) finalDeadline() time.Duration {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.deadline
}

func (h *Hold) lose(reason error) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.loseLocked(reason)
}

func (h *Hold) loseLocked(reason error) {
	if h.loss == nil {
		h.loss = h.lossBy(reason)
		h.cancel()
		h.invalidate()
	}
}

// lossBy keeps only the text of the reason. A refused renewal must not match ErrLockHeld, which
// says that the work has never begun.
func (h *Hold) lossBy(reason error) error {
	return fmt.Errorf("the %s %q is %w: %v", h.fence.kind, h.fence.name, ErrHoldLost, reason)
}

// run calls the work, and returns its error and the loss that happened before it returned.
func (h *Hold) run(work Work) (err, loss error) {
	defer h.lose(errReturned)
	go h.watchClock()

	if loss := h.Check(); loss != nil {
		return nil, loss
	}
	err = work(workContext{h.ctx, h}, h)
	loss = h.Check()
	if loss != nil && errors.Is(err, context.Canceled) && !errors.Is(err, ErrMaybeApplied) {
		// The loss is the cause, and callers take a cancellation for their own shutdown.
		return nil, loss
	}
	return err, loss
}

// watchClock cancels the work at its time. It sends no request, so no request can delay it.
func (h *Hold) watchClock() {
	for sleep(h.valid, shorter(h.Remaining()-h.grace, checkEvery)) {
	}
}

// A workContext reads the clock whenever the work looks at it.
type workContext struct {
	context.Context
	hold *Hold
}

// holdKey finds the hold of the work that has made a call, such as a Lock inside of a Lead.
type holdKey struct{}

func (w workContext) Value(key any) any {
	if key == (holdKey{}) {
		return w.hold
	}
	return w.Context.Value(key)
}

func (w workContext) Done() <-chan struct{} {
	w.checkHolds()
	return w.Context.Done()
}

func (w workContext) Err() error {
	w.checkHolds()
	return w.Context.Err()
}

func (w workContext) checkHolds() {
	for hold := w.hold; hold != nil; hold, _ = hold.ctx.Value(holdKey{}).(*Hold) {
		_ = hold.Check()
	}
}
