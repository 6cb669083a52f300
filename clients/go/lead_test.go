package quorumd

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestLeaderIsRenewedDuringItsShutdownAndThenHandsOver(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader := s.startLead(s.client, LeadOptions{Value: "10.0.0.1:80"})
		first := receive(s, leader.turns)
		s.check("the value is published", s.election().Leader.Value == "10.0.0.1:80")
		standby := s.startLead(s.client, LeadOptions{})

		leader.cancel()
		receive(s, first.ctx.Done())
		s.untilRenewedPast(first.Hold)
		_, err := s.client.Put(background, s.name, "flushed", first.Fence())
		s.expect(err, nil)
		s.check("the standby waits", len(standby.turns) == 0)

		first.finish <- nil
		s.expect(receive(s, leader.result), context.Canceled)
		second := receive(s, standby.turns)
		s.check("the token grows", second.Token() > first.Token())
		s.check("the leader has resigned", s.election().History[0].End == "released")
		s.expect(first.Check(), ErrHoldLost)

		second.finish <- nil
		s.expect(receive(s, standby.result), nil)
		s.check("nobody leads", s.election().Leader == nil)
	})
}

func TestCancelledStandbyLeavesTheQueue(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		receive(s, s.startLead(s.client, LeadOptions{}).turns)
		standby := s.startLead(s.client, LeadOptions{TTL: time.Hour})
		s.until("it stands by", func() bool { return len(s.election().Candidates) == 1 })

		standby.cancel()
		s.expect(receive(s, standby.result), context.Canceled)
		s.until("it has left", func() bool { return len(s.election().Candidates) == 0 })
	})
}

func TestLeaderIsCancelledWhileItsRenewalHangsAndCampaignsAgain(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader := s.startLead(s.client, LeadOptions{})
		first := receive(s, leader.turns)
		cancelled := first.ctx.Done()

		// The request ignores even its own time limit.
		thaw := make(chan struct{})
		s.disturb(func(r *http.Request) (*http.Response, error) {
			<-thaw
			return s.next.RoundTrip(r)
		})
		receive(s, cancelled)
		close(thaw)

		first.finish <- nil
		s.expect(receive(s, s.logged), ErrHoldLost)
		s.expect(receive(s, leader.turns).Check(), nil)
		s.expect(first.Check(), ErrHoldLost)
	})
}

func TestRefusedFenceIsALossAndNoFailure(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader := s.startLead(s.client, LeadOptions{TTL: time.Hour})
		first := receive(s, leader.turns)
		s.disturb(func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodPost {
				return nil, errors.New("no renewal tells of the loss")
			}
			return s.next.RoundTrip(r)
		})
		s.revoke(s.election().Leader.Lease)

		_, err := s.client.Put(background, s.name, "late", first.Fence())
		s.expect(err, ErrLockNotHeld)
		s.expect(first.ctx.Err(), context.Canceled)
		s.heal()
		first.finish <- err
		s.check("it leads again", receive(s, leader.turns).Token() > first.Token())
	})
}

func TestLeaderWithANewTokenStopsFirst(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader := s.startLead(s.client, LeadOptions{TTL: time.Hour})
		first := receive(s, leader.turns)
		s.revoke(s.election().Leader.Lease)

		receive(s, first.ctx.Done())
		s.check("no second work runs", len(leader.turns) == 0)
		first.finish <- first.ctx.Err()
		s.check("it leads again", receive(s, leader.turns).Token() > first.Token())
	})
}

func TestLockInsideALeaderSeesTheLossAtOnce(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader := receive(s, s.startLead(s.client, LeadOptions{TTL: time.Minute}).turns)
		err := s.client.Lock(leader.ctx, s.name, lasting, func(ctx context.Context, _ *Hold) error {
			s.suspended.Store(int64(time.Minute))
			return ctx.Err()
		})
		s.expect(err, context.Canceled)
	})
}

func TestFailedLeaderHandsOver(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		leader, failure := s.startLead(s.client, LeadOptions{TTL: time.Hour}), errors.New("down")
		receive(s, leader.turns).finish <- failure
		s.expect(receive(s, leader.result), failure)
		s.until("nobody leads", func() bool { return s.election().Leader == nil })
	})
}

func TestLeadReportsWhatKeepsItFromLeading(t *testing.T) {
	onBothSidecars(t, func(s *scene) {
		var problem *Problem
		err := s.client.Lead(background, strings.Repeat("x", 2000), LeadOptions{}, nil)
		s.check("a long name is refused", errors.As(err, &problem))
		err = s.client.Lead(background, s.name, LeadOptions{TTL: 3 * time.Second}, nil)
		s.check("the TTL is refused", strings.HasSuffix(err.Error(), "use at least 3.12s"))

		absent := NewClient(s.socket + ".absent")
		absent.Log = s.client.Log
		s.startLead(absent, LeadOptions{})
		s.check("the socket is named", strings.Contains(receive(s, s.logged).Error(), ".absent"))
	})
}
