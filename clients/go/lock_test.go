package quorumd

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"
)

// No lease expires during a test, so an entry that disappears was released.
var lasting = LockOptions{TTL: time.Hour}

func (s *scene) untilQueue(holders, waiters int) {
	s.Helper()
	s.until("the queue has its length", func() bool {
		lock := s.lock()
		return len(lock.Holders) == holders && len(lock.Waiters) == waiters
	})
}

func TestCallsOfOneClientTakeTurnsInOrder(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		breakStreams := s.breakableStreams()
		var calls []*call
		for waiters := 0; waiters < 4; waiters++ {
			calls = append(calls, s.startLock(s.client, lasting))
			s.untilQueue(1, waiters)
		}
		breakStreams()

		for index, call := range calls {
			turn := receive(s, call.turns)
			for _, later := range calls[index+1:] {
				s.check("the others wait", len(later.turns) == 0)
			}
			_, err := s.client.Put(turn.ctx, s.name, "mine", turn.Fence())
			turn.finish <- err
			s.expect(receive(s, call.result), nil)
		}
		s.untilQueue(0, 0)
	})
}

func TestCancelledHolderKeepsTheLockUntilItReturns(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		holder := s.startLock(s.client, LockOptions{TTL: 6 * time.Second})
		first := receive(s, holder.turns)
		waiter := s.startLock(s.client, LockOptions{TTL: 6 * time.Second})

		holder.cancel()
		receive(s, first.ctx.Done())
		s.untilRenewedPast(first.Hold)
		s.check("the waiter waits", len(waiter.turns) == 0)

		first.finish <- first.ctx.Err()
		s.expect(receive(s, holder.result), context.Canceled)
		s.expect(receive(s, waiter.turns).Check(), nil)
	})
}

func TestHolderIsCancelledBeforeItsSuccessorBeginsWhileRequestsHang(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		holder := s.startLock(s.client, LockOptions{TTL: 6 * time.Second, Grace: 2 * time.Second})
		first := receive(s, holder.turns)
		cancelled := first.ctx.Done()
		s.disturb(hang)

		receive(s, s.startLock(s.admin, lasting).turns)
		select {
		case <-cancelled:
		default:
			s.Fatal("two works overlap")
		}
		s.heal()
		first.finish <- nil
		s.expect(receive(s, holder.result), ErrHoldLost)
	})
}

func TestSuspendedHostCannotHideALoss(t *testing.T) {
	notices := map[string]func(*scene, turn, <-chan struct{}){
		"by asking":  func(s *scene, t turn, _ <-chan struct{}) { s.expect(t.ctx.Err(), context.Canceled) },
		"by waiting": func(s *scene, _ turn, cancelled <-chan struct{}) { receive(s, cancelled) },
		"never":      func(*scene, turn, <-chan struct{}) {},
	}
	for name, notice := range notices {
		notice := notice
		t.Run(name, func(t *testing.T) {
			onBothSidecars(t, func(s *scene) {
				holder := s.startLock(s.client, lasting)
				turn := receive(s, holder.turns)
				cancelled := turn.ctx.Done()

				s.suspended.Store(int64(time.Hour))
				notice(s, turn, cancelled)
				s.check("nothing was released", len(s.lock().Holders) == 1)
				turn.finish <- nil
				s.expect(receive(s, holder.result), ErrHoldLost)
				s.untilQueue(0, 0)
			})
		})
	}
}

func TestRevokedHolderLosesAndRevokedWaiterQueuesAgain(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		holder := s.startLock(s.client, lasting)
		first := receive(s, holder.turns)
		waiter := s.startLock(s.client, lasting)
		s.untilQueue(1, 1)
		s.revoke(s.lock().Waiters[0].Lease)
		s.untilQueue(1, 1)

		s.revoke(s.lock().Holders[0].Lease)
		receive(s, first.ctx.Done())
		failure := errors.New("interrupted")
		first.finish <- failure
		err := receive(s, holder.result)
		s.expect(err, ErrHoldLost)
		s.expect(err, failure)
		receive(s, waiter.turns)
	})
}

func TestLossThatOnlyTheReleaseRevealsIsAnError(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		holder := s.startLock(s.client, lasting)
		turn := receive(s, holder.turns)
		s.disturb(func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodPost {
				return hang(r)
			}
			return s.next.RoundTrip(r)
		})
		s.revoke(s.lock().Holders[0].Lease)
		turn.finish <- nil
		s.expect(receive(s, holder.result), ErrHoldLost)
	})
}

func TestLostResponsesLeaveNoEntryBehind(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		s.loseResponse()
		holder := s.startLock(s.client, lasting)
		turn := receive(s, holder.turns)
		s.untilQueue(1, 0)
		s.loseResponse()
		turn.finish <- nil
		s.expect(receive(s, holder.result), nil)
		s.untilQueue(0, 0)
	})
}

func TestCallThatIsCancelledBeforeItsResponseLeavesNoEntryBehind(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		thaw := make(chan struct{})
		s.disturb(func(r *http.Request) (*http.Response, error) {
			response, err := s.next.RoundTrip(r)
			<-thaw
			return response, err
		})
		call := s.startLock(s.client, lasting)
		s.untilQueue(1, 0)
		call.cancel()
		close(thaw)
		s.expect(receive(s, call.result), context.Canceled)
		s.untilQueue(0, 0)
		s.check("no work has run", len(call.turns) == 0)
	})
}

func TestWaitLimitsOnlyTheTimeInTheQueue(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		turn := receive(s, s.startLock(s.client, LockOptions{TTL: time.Hour, Wait: time.Second}).turns)
		for _, wait := range []time.Duration{NoWait, time.Second} {
			options := LockOptions{TTL: time.Hour, Wait: wait}
			s.expect(s.client.Lock(background, s.name, options, nil), ErrLockHeld)
		}
		s.untilQueue(1, 0)
		s.expect(turn.ctx.Err(), nil)

		s.disturb(hang)
		err := s.client.Lock(background, s.name, LockOptions{Wait: NoWait}, nil)
		s.check("a hung sidecar is reported", strings.Contains(err.Error(), "does not respond"))
	})
}

func TestSemaphoreAndSharedLockAdmitSeveralHolders(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		for count := 0; count < 3; count++ {
			s.startLock(s.client, LockOptions{TTL: time.Hour, Slots: 2, Info: "encoder"})
		}
		s.untilQueue(2, 1)
	})
	t.Run("shared", func(t *testing.T) {
		onBothSidecars(t, func(s *scene) {
			for count := 0; count < 3; count++ {
				receive(s, s.startLock(s.client, LockOptions{Shared: true}).turns)
			}
			s.expect(s.client.Lock(background, s.name, LockOptions{Wait: NoWait}, nil), ErrLockHeld)
		})
	})
}

func TestPanicReleasesTheLock(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		defer func() {
			s.check("the panic reaches the caller", recover() == "bug")
			s.untilQueue(0, 0)
		}()
		_ = s.client.Lock(background, s.name, lasting, func(context.Context, *Hold) error {
			panic("bug")
		})
	})
}

func TestInvalidLockOptionsAreRefused(t *testing.T) {
	for text, options := range map[string]LockOptions{
		"a TTL of 10ns is invalid":    {TTL: 10},
		"needs a TTL of at least 15s": {Grace: 5 * time.Second},
		"a Grace of -1s is negative":  {Grace: -time.Second},
		"-1 Slots":                    {Slots: -1},
	} {
		err := NewClient(socketOf("n1")).Lock(background, "invalid", options, nil)
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%s: %v", text, err)
		}
	}
}
