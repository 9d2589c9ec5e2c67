// The load generator of scripts/locks. .ci/peers builds this file together with either redis.go or etcd.go.
//
//	load ENDPOINTS PIDS WARM_UP_MS DURATION_MS new|hot SESSIONS CALLERS PAUSE_MS
//
// The callers are spread over the sessions. They lock a new key each time, or all the same hot key, where the program fails
// if two hold it at once. Before each call they pause for an exponentially distributed time with a mean of PAUSE_MS.
//
// It prints locks per second and then, in microseconds, the median time to acquire, the longest one, and the CPU time per lock
// of this process and the servers in PIDS. The longest wait can start in the warm-up and end after the measured period.
package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// tick is the unit of CPU times in /proc.
const tick = 10 * time.Millisecond

type load struct {
	isHot             bool
	sessions, callers int
}

type lockFunc func(caller int, key string) (release func())

var isHeld atomic.Bool

func main() {
	if len(os.Args) < 9 {
		log.Fatal("usage: load ENDPOINTS PIDS WARM_UP_MS DURATION_MS new|hot SESSIONS CALLERS PAUSE_MS")
	}
	pids := append(strings.Split(os.Args[2], ","), "self")
	duration := milliseconds(os.Args[4])
	load := load{isHot: os.Args[5] == "hot", sessions: number(os.Args[6]), callers: number(os.Args[7])}
	meanPause := milliseconds(os.Args[8])
	lock := connect(os.Args[1], load)
	pid := os.Getpid()

	from := time.Now().Add(milliseconds(os.Args[3]))
	to := from.Add(duration)
	waits := make([][]time.Duration, load.callers)
	slowest := make([]time.Duration, load.callers)
	var group sync.WaitGroup
	for caller := range load.callers {
		group.Go(func() {
			for call := 0; ; call++ {
				time.Sleep(time.Duration(rand.ExpFloat64() * float64(meanPause)))
				start := time.Now()
				if start.After(to) {
					return
				}
				key := "hot"
				if !load.isHot {
					key = fmt.Sprintf("%d-%d-%d", pid, caller, call)
				}
				release := lock(caller, key)
				end := time.Now()
				if load.isHot {
					checkExclusion()
				}
				release()
				if end.After(from) {
					slowest[caller] = max(slowest[caller], end.Sub(start))
				}
				if end.After(from) && end.Before(to) {
					waits[caller] = append(waits[caller], end.Sub(start))
				}
			}
		})
	}
	time.Sleep(time.Until(from))
	before := cpuTime(pids)
	time.Sleep(time.Until(to))
	cpu := cpuTime(pids) - before
	group.Wait()

	all := slices.Sorted(slices.Values(slices.Concat(waits...)))
	if len(all) == 0 {
		log.Fatal("no lock was acquired in the measured period")
	}
	locks := float64(len(all))
	fmt.Println(locks/duration.Seconds(), all[len(all)/2].Microseconds(), slices.Max(slowest).Microseconds(), float64(cpu.Microseconds())/locks)
}

// checkExclusion is the work under the hot key. It yields, so that a second holder has a chance to run.
func checkExclusion() {
	if isHeld.Swap(true) {
		log.Fatal("two callers hold the lock")
	}
	runtime.Gosched()
	isHeld.Store(false)
}

// cpuTime returns the user and system time of these processes.
func cpuTime(pids []string) (total time.Duration) {
	for _, pid := range pids {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		must(err)
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		total += time.Duration(number(fields[11])+number(fields[12])) * tick
	}
	return total
}

func milliseconds(text string) time.Duration {
	return time.Duration(number(text)) * time.Millisecond
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	must(err)
	return value
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
