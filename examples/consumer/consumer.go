// A leader that works for hours, in Go. Start several copies, and only one consumes. To use Lead in
// your own program, copy the folder election into your module.
//
//	export QUORUMD_SOCKET=$PWD/quorumd-dev/n1/quorumd.sock
//	cd examples/consumer && go run .
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"consumer/election"
)

// The time that your work needs to stop.
const grace = 2 * time.Second

// A dead host is replaced after this time. With this grace, an outage of 3 s stops no work.
const ttl = 7200 * time.Millisecond

// Your work goes here. Return within grace once ctx is done, and send the token with each write.
func work(ctx context.Context, token uint64) error {
	for ctx.Err() == nil {
		fmt.Println(time.Now().UnixMilli(), "consuming with token", token)
		select {
		case <-ctx.Done():
		case <-time.After(500 * time.Millisecond):
		}
	}
	time.Sleep(200 * time.Millisecond) // Stands for your clean-up.
	fmt.Println(time.Now().UnixMilli(), "stopped with token", token)
	return nil
}

func main() {
	shutdown, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	election.Report = func(_, state string) { fmt.Println(state) }
	if err := election.Lead(shutdown, "orders", ttl, grace, work); err != nil {
		log.Fatal(err)
	}
}
