// The process that uses redsync. src/work.rs describes its input and output.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

const (
	ttl         = 10 * time.Second
	warmUpCalls = 10
	// Just enough for the distant server.
	nodeTimeout = 50 * time.Millisecond
)

type order struct {
	Peer struct {
		FailFast   bool  `json:"fail_fast"`
		MaxBackoff int64 `json:"max_backoff"`
	}
	Nodes      []string
	Callers    int
	SharedLock *string `json:"shared_lock"`
	Hold       int64
}

type call struct {
	Began  int64   `json:"began"`
	Held   []int64 `json:"held"`
	Ended  int64   `json:"ended"`
	Failed bool    `json:"failed"`
}

type client func(name string) *redsync.Mutex

func connect(order order) client {
	logging.Disable()
	var pools []redsyncredis.Pool
	for _, node := range order.Nodes {
		pools = append(pools, goredis.NewPool(redis.NewClient(&redis.Options{
			Addr: node,
			// With fail-fast, a caller sends its next command before the slowest server has replied.
			PoolSize:        2*order.Callers + 8,
			PoolTimeout:     nodeTimeout,
			ReadTimeout:     nodeTimeout,
			MaxRetries:      -1,
			DialerRetries:   1,
			DisableIdentity: true,
			// RESP3 would look for push messages before each command.
			Protocol: 2,
		})))
	}
	locks := redsync.New(pools...)
	options := []redsync.Option{
		redsync.WithExpiry(ttl),
		redsync.WithTries(math.MaxInt),
		redsync.WithFailFast(order.Peer.FailFast),
		redsync.WithTimeoutFactor(nodeTimeout.Seconds() / ttl.Seconds()),
		redsync.WithRetryDelayFunc(func(int) time.Duration {
			return rand.N(time.Duration(order.Peer.MaxBackoff) * time.Microsecond)
		}),
	}
	return func(name string) *redsync.Mutex { return locks.NewMutex(name, options...) }
}

func main() {
	var order order
	must(json.Unmarshal([]byte(os.Args[2]), &order))
	client := connect(order)
	inParallel(order.Callers, func(caller int) []call {
		return useFreeLocks(client, caller, func(calls int) bool { return calls < warmUpCalls })
	})
	fmt.Println()

	var end int64
	_, err := fmt.Scanln(&end)
	must(err)
	calls := inParallel(order.Callers, func(caller int) []call {
		if order.SharedLock != nil {
			return compete(client, *order.SharedLock, order.Hold, end)
		}
		return useFreeLocks(client, caller, func(int) bool { return now() < end })
	})
	must(json.NewEncoder(os.Stdout).Encode(calls))
}

func inParallel(callers int, work func(caller int) []call) []call {
	calls := make([][]call, callers)
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() { calls[caller] = work(caller) })
	}
	running.Wait()
	return slices.Concat(calls...)
}

func useFreeLocks(client client, caller int, goesOn func(calls int) bool) (calls []call) {
	process := os.Getpid()
	for goesOn(len(calls)) {
		mutex := client(fmt.Sprintf("%d/%d/%d", process, caller, now()))
		calls = append(calls, use(context.Background(), mutex, 0))
	}
	return calls
}

func compete(client client, name string, hold, end int64) (calls []call) {
	turn, cancel := context.WithDeadline(context.Background(), time.UnixMicro(end))
	defer cancel()
	for now() < end {
		calls = append(calls, use(turn, client(name), hold))
	}
	return calls
}

func use(turn context.Context, mutex *redsync.Mutex, hold int64) call {
	began := now()
	if mutex.LockContext(turn) != nil {
		return call{Began: began, Ended: now(), Failed: turn.Err() == nil}
	}
	acquired := now()
	// time.Sleep can be a millisecond late.
	for left := hold; left > 0; left = acquired + hold - now() {
		span := syscall.NsecToTimespec(left * 1000)
		_ = syscall.Nanosleep(&span, nil)
	}
	held := []int64{acquired, now()}
	released, _ := mutex.Unlock()
	return call{Began: began, Held: held, Ended: now(), Failed: !released}
}

func now() int64 { return time.Now().UnixMicro() }

func must(err error) {
	if err != nil {
		panic(err)
	}
}
