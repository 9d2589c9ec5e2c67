// The lock of go-zookeeper. integration/tests/interop/contenders.rs describes the commands.
//
//	contenders HOST:PORT,...
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

type contender struct {
	lock *zk.Lock
	// Closed once Lock has returned err.
	returned chan struct{}
	err      error
}

func join(connection *zk.Conn, path string) *contender {
	c := &contender{lock: zk.NewLock(connection, path, zk.WorldACL(zk.PermAll)), returned: make(chan struct{})}
	go func() {
		c.err = c.lock.Lock()
		close(c.returned)
	}()
	return c
}

func (c *contender) wait(limit time.Duration) string {
	select {
	case <-c.returned:
	case <-time.After(limit):
	}
	// If both were ready, the first select has chosen at random.
	select {
	case <-c.returned:
		return outcome(c.err)
	default:
		return "waiting"
	}
}

func outcome(err error) string {
	if err != nil {
		return err.Error()
	}
	return "ok"
}

func main() {
	connection, _, err := zk.Connect(strings.Split(os.Args[1], ","), 10*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	contenders := map[string]*contender{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		path := words[1]
		reply := "ok"
		switch words[0] {
		case "join":
			contenders[path] = join(connection, path)
		case "wait":
			limit, err := time.ParseDuration(words[2] + "s")
			if err != nil {
				log.Fatal(err)
			}
			reply = contenders[path].wait(limit)
		case "leave":
			reply = outcome(contenders[path].lock.Unlock())
			delete(contenders, path)
		default:
			log.Fatalf("unknown command %q", words[0])
		}
		fmt.Println(">", reply)
	}
}
