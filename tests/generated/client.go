// Uses the Go client that .ci/generated-clients generates from docs/openapi.yaml.
package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"

	api "quorumd"
)

var ctx = context.Background()

func main() {
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", os.Getenv("QUORUMD_SOCKET"))
	}
	config := api.NewConfiguration()
	config.HTTPClient = &http.Client{Transport: &http.Transport{DialContext: dial}}
	client := api.NewAPIClient(config)

	useKeys(client.KeysAPI)
	useLocks(client.LocksAPI)
	useElections(client.ElectionsAPI)

	// The client sends `null` for the omitted body, as with a timed lock.
	lease := succeed(client.LeasesAPI.GrantLease(ctx).Execute())
	check(lease.TtlMs > 0, "a lease has the default TTL")

	check(succeed(client.ClusterAPI.GetStatus(ctx).Execute()).Ready, "the node is ready")
	succeed(client.ServicesAPI.ListServices(ctx).Execute())
}

func useKeys(keys *api.KeysAPIService) {
	check(os.WriteFile("value", []byte("blue"), 0o600) == nil, "the file is written")
	written := succeed(keys.PutKey(ctx, "go/color").Body(must(os.Open("value"))).Execute())

	file := succeed(keys.GetKey(ctx, "go/color").Execute())
	defer os.Remove(file.Name())
	check(string(must(io.ReadAll(file))) == "blue", "a read returns the plain value")

	listed := succeed(keys.ListKeys(ctx).Prefix("go/").WaitAfter(0).Execute()).Keys[0]
	check(listed.GetValue() == "blue", "a poll returns the value")
	check(listed.ModRevision == written.ModRevision, "a poll returns the revision")
}

func useLocks(locks *api.LocksAPIService) {
	request := locks.AcquireLock(ctx, "go").For_("1h")
	token := succeed(request.Execute()).TimedLockAnswer.Token
	extended := succeed(request.Token(token).Execute()).TimedLockAnswer
	check(extended.Token == token, "an extension keeps the token")

	_, _, err := request.Execute()
	problem := err.(*api.GenericOpenAPIError).Model().(api.Problem)
	check(problem.Code == "lock_held" && problem.Holders[0].Token == token, "the holder is named")
	succeed(locks.ReleaseLock(ctx, "go").Token(token).Execute())

	var body api.AcquireRequest
	body.SetBind(api.BIND_PROCESS)
	held := succeed(locks.AcquireLock(ctx, "go").AcquireRequest(body).Execute()).HeldAnswer
	check(held.Token > token, "the next holder has a greater token")
}

func useElections(elections *api.ElectionsAPIService) {
	step := succeed(elections.Lead(ctx, "go").For_("1h").Id("a").Execute())
	leader := succeed(elections.GetElection(ctx, "go").Execute()).GetLeader()
	check(leader.Token == step.Token, "the caller leads")
}

func succeed[T any](result T, _ *http.Response, err error) T {
	return must(result, err)
}

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func check(holds bool, expectation string) {
	if !holds {
		panic("expected that " + expectation)
	}
}
