// Command gateway-bench measures the HTTP API and DNS next to Consul. It starts both servers on loopback, and alternates between
// them. It needs Linux.
//
//	.ci/peers consul dnsperf
//	go run -C scripts/gateway-bench . -quorate "$PWD/target/release/quorate" -consul "$PWD/target/peers/consul/bin/consul" \
//		-dnsperf "$PWD/target/peers/dnsperf/run"
package main

import (
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	quorateBinary = flag.String("quorate", "quorate", "the quorate binary")
	consulBinary  = flag.String("consul", "consul", "the consul binary")
	rounds        = flag.Int("rounds", 3, "how often each server is measured")
	duration      = flag.Duration("duration", 2*time.Second, "the length of one measurement of a rate")
	only          = flag.String("only", "", "the workloads to run, separated by commas (default all)")
)

var workloads = []struct {
	name string
	run  func()
}{
	{"reads", reads},
	{"fan-out", fanOut},
	{"observer", observer},
	{"locks", locks},
	{"dns", dns},
}

func main() {
	flag.Parse()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() { check(fmt.Errorf("received signal %v", <-signals)) }()
	for _, workload := range workloads {
		if *only == "" || slices.Contains(strings.Split(*only, ","), workload.name) {
			workload.run()
			stopServers()
		}
	}
}

// check exits after an error.
func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		stopServers()
		os.Exit(1)
	}
}

// eventually polls until the condition holds.
func eventually(what string, condition func() bool) {
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			check(fmt.Errorf("timed out waiting for %s", what))
		}
	}
}

func percentile(values []float64, fraction float64) float64 {
	sorted := slices.Clone(values)
	slices.Sort(sorted)
	return sorted[int(fraction*float64(len(sorted)-1)+0.5)]
}

func median(values []float64) float64 {
	return percentile(values, 0.5)
}
