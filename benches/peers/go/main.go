// The process that uses a Go library. src/work.rs describes its input and output.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

const warmUpCalls = 10

// On a busy machine, rueidislock can wait forever for a free lock, and redsync can keep timing out.
const maxWarmUp = 5 * time.Second

type order struct {
	Peer struct {
		Library    string
		FailFast   bool  `json:"fail_fast"`
		MaxBackoff int64 `json:"max_backoff"`
		Timeout    int64
	}
	Nodes      []string
	Callers    int
	SharedLock *string `json:"shared_lock"`
	Hold       int64
	Pause      int64
}

type call struct {
	Began  int64   `json:"began"`
	Held   []int64 `json:"held"`
	Ended  int64   `json:"ended"`
	Failed bool    `json:"failed"`
}

func main() {
	var order order
	must(json.Unmarshal([]byte(os.Args[2]), &order))
	client := connect(order)
	warmUp, cancel := context.WithTimeout(context.Background(), maxWarmUp)
	defer cancel()
	inParallel(order.Callers, func(caller int) []call {
		return useFreeLocks(warmUp, client, caller, func(calls int) bool { return calls < warmUpCalls })
	})
	fmt.Println()

	var end int64
	_, err := fmt.Scanln(&end)
	must(err)
	calls := inParallel(order.Callers, func(caller int) []call {
		if order.SharedLock != nil {
			return compete(client, *order.SharedLock, order.Hold, order.Pause, end)
		}
		return useFreeLocks(context.Background(), client, caller, func(int) bool { return now() < end })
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

func useFreeLocks(turn context.Context, client client, caller int, goesOn func(calls int) bool) (calls []call) {
	process := os.Getpid()
	for goesOn(len(calls)) {
		name := fmt.Sprintf("%d/%d/%d", process, caller, now())
		calls = append(calls, use(turn, client, name, 0))
	}
	return calls
}

func compete(client client, name string, hold, pause, end int64) (calls []call) {
	turn, cancel := context.WithDeadline(context.Background(), time.UnixMicro(end))
	defer cancel()
	for {
		time.Sleep(time.Duration(pause) * time.Microsecond)
		if now() >= end {
			return calls
		}
		calls = append(calls, use(turn, client, name, hold))
	}
}

func use(turn context.Context, client client, name string, hold int64) call {
	began := now()
	release := client(turn, name)
	if release == nil {
		return call{Began: began, Ended: now(), Failed: turn.Err() == nil}
	}
	acquired := now()
	// time.Sleep can be a millisecond late.
	for left := hold; left > 0; left = acquired + hold - now() {
		span := syscall.NsecToTimespec(left * 1000)
		_ = syscall.Nanosleep(&span, nil)
	}
	held := []int64{acquired, now()}
	released := release()
	return call{Began: began, Held: held, Ended: now(), Failed: !released}
}

func now() int64 { return time.Now().UnixMicro() }

func must(err error) {
	if err != nil {
		panic(err)
	}
}
