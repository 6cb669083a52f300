// A lock in Go. Start several copies, and they take turns.
//
//	QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock go run examples/lock/lock.go
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"
)

var client = http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DialContext: dial}}

func dial(ctx context.Context, _, _ string) (net.Conn, error) {
	socket := os.Getenv("QUORUMD_SOCKET")
	if socket == "" {
		socket = "/run/quorumd/quorumd.sock"
	}
	return new(net.Dialer).DialContext(ctx, "unix", socket)
}

func call(method, path string, result any) error {
	request, err := http.NewRequest(method, "http://q"+path, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		problem, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s: %s", response.Status, problem)
	}
	return json.NewDecoder(response.Body).Decode(result)
}

// Your work goes here. Finish before the deadline, and send the token with each database write.
func work(deadline time.Time, token uint64) {
	now := time.Now().UnixMilli()
	left := time.Until(deadline).Milliseconds()
	fmt.Printf("%d locked with token %d for %d ms\n", now, token, left)
}

func main() {
	var lock struct {
		Token   uint64
		UntilMs int64 `json:"until_ms"`
	}
	// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
	path := fmt.Sprint("/v1/locks/order-17?for=5s&wait=20s&pid=", os.Getpid())
	sent := time.Now() // Read the clock before the request.
	if err := call("POST", path, &lock); err != nil {
		log.Fatal(err)
	}
	// If this fails, the lock ends by itself.
	defer call("DELETE", fmt.Sprint("/v1/locks/order-17?token=", lock.Token), new(any))
	work(sent.Add(time.Duration(lock.UntilMs)*time.Millisecond), lock.Token)
}
