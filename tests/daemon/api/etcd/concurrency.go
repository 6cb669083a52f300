// Uses etcd's package `concurrency` with the server in the first argument, and panics at the first
// surprise. Each failed or cancelled call must leave its caller without the right to write.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

var (
	ctx    context.Context
	client *clientv3.Client
)

func expect(holds bool, what string) {
	if !holds {
		panic("expected that " + what)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func session() *concurrency.Session {
	return must(concurrency.NewSession(client, concurrency.WithTTL(600)))
}

// writes returns true if a write under the guard of this mutex is applied.
func writes(mutex *concurrency.Mutex) bool {
	put := clientv3.OpPut("guarded", "x")
	return must(client.Txn(ctx).If(mutex.IsOwner()).Then(put).Commit()).Succeeded
}

func count(prefix string) int64 {
	return must(client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count
}

// timed is a context whose deadline passes when the test says so.
type timed struct{ context.Context }

func (t timed) Err() error {
	if t.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// queue starts a call, and returns when that has joined the queue below the prefix and waits.
func queue(prefix string, call func(context.Context) error) (<-chan error, func()) {
	before := count(prefix)
	waiting, cancel := context.WithCancel(context.Background())
	watching, done := make(chan struct{}, 1), make(chan error, 1)
	own := client.Watcher
	client.Watcher = noticing{own, watching}
	go func() { done <- call(timed{waiting}) }()
	<-watching
	client.Watcher = own
	expect(count(prefix) == before+1, "the waiter has a key")
	return done, cancel
}

// noticing reports when a watch has begun.
type noticing struct {
	clientv3.Watcher
	began chan<- struct{}
}

func (n noticing) Watch(c context.Context, key string, o ...clientv3.OpOption) clientv3.WatchChan {
	events := n.Watcher.Watch(c, key, o...)
	n.began <- struct{}{}
	return events
}

func mutexes() {
	first, second := session(), session()
	one, other := concurrency.NewMutex(first, "m"), concurrency.NewMutex(second, "m")
	check(one.Lock(ctx))
	expect(writes(one), "the holder writes")
	check(one.Unlock(ctx))
	check(other.Lock(ctx))
	expect(!writes(one), "nobody writes after Unlock")

	done, timeOut := queue("m/", one.Lock)
	timeOut()
	expect(<-done != nil, "a Lock that has timed out fails")
	expect(!writes(one) && count("m/") == 1, "a Lock that has timed out leaves nothing")

	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	expect(one.Lock(cancelled) != nil && !writes(one), "a cancelled Lock gives no right")
	expect(other.Unlock(cancelled) != nil && writes(other), "a cancelled Unlock keeps the lock")

	// The package has this method from version 3.5 on.
	if mutex, ok := any(one).(interface{ TryLock(context.Context) error }); ok {
		expect(mutex.TryLock(ctx) != nil && !writes(one), "a failed TryLock gives no right")
	}

	done, _ = queue("m/", one.Lock)
	check(second.Close())
	check(<-done)
	expect(writes(one) && !writes(other), "the end of a session passes the lock on")
	expect(other.Lock(ctx) != nil && !writes(other), "an ended session gets no lock")

	must(client.Revoke(ctx, first.Lease()))
	expect(!writes(one), "nobody writes under a revoked lease")
}

func elections() {
	one, other := concurrency.NewElection(session(), "e"), concurrency.NewElection(session(), "e")
	_, err := one.Leader(ctx)
	expect(err == concurrency.ErrElectionNoLeader, "a new election has no leader")
	expect(one.Proclaim(ctx, "x") == concurrency.ErrElectionNotLeader, "only a leader proclaims")

	check(one.Campaign(ctx, "one"))
	done, timeOut := queue("e/", func(c context.Context) error { return other.Campaign(c, "x") })
	timeOut()
	expect(<-done != nil && count("e/") == 1, "a Campaign that has timed out leaves nothing")
	expect(other.Proclaim(ctx, "x") == concurrency.ErrElectionNotLeader, "it has not won")

	done, _ = queue("e/", func(c context.Context) error { return other.Campaign(c, "other") })
	leaders := other.Observe(ctx)
	observes := func(value string) {
		expect(string((<-leaders).Kvs[0].Value) == value, "the observer sees "+value)
	}
	observes("one")
	check(one.Proclaim(ctx, "again"))
	observes("again")

	key, revision := one.Key(), one.Rev()
	check(one.Resign(ctx))
	check(<-done)
	observes("other")
	former := concurrency.ResumeElection(session(), "e", key, revision)
	expect(former.Proclaim(ctx, "x") == concurrency.ErrElectionNotLeader, "a former leader is out")
	check(concurrency.ResumeElection(session(), "e", key, revision).Resign(ctx))
	expect(string(must(one.Leader(ctx)).Kvs[0].Value) == "other", "only the leader can resign")
}

func transactions(isolation concurrency.Isolation) {
	key := fmt.Sprint("counter/", isolation)
	increment := func(stm concurrency.STM) error {
		number, _ := strconv.Atoi(stm.Get(key))
		stm.Put(key, strconv.Itoa(number+1))
		return nil
	}
	option := concurrency.WithIsolation(isolation)
	var workers sync.WaitGroup
	for worker := 0; worker < 8; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			must(concurrency.NewSTM(client, increment, option))
		}()
	}
	workers.Wait()

	aborted, abort := context.WithCancel(ctx)
	abortLate := func(stm concurrency.STM) error { defer abort(); return increment(stm) }
	_, err := concurrency.NewSTM(client, abortLate, option, concurrency.WithAbortContext(aborted))
	expect(err != nil, "an aborted transaction fails")
	expect(string(must(client.Get(ctx, key)).Kvs[0].Value) == "8", "each increment counts once")
}

func main() {
	time.AfterFunc(time.Minute, func() { panic("timed out") })
	ctx = context.Background()
	client = must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:]}))
	mutexes()
	elections()
	transactions(concurrency.SerializableSnapshot)
	transactions(concurrency.Serializable)
	transactions(concurrency.RepeatableReads)
}
