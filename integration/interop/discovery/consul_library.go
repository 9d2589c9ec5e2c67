// Registers a service with Consul's Go library, and prints the ports of the healthy instances of `web` after each change.
package main

import (
	"fmt"
	"log"

	"github.com/hashicorp/consul/api"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	client, err := api.NewClient(api.DefaultConfig())
	check(err)
	check(client.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "go", Port: 1, Check: &api.AgentServiceCheck{TTL: "10m"}}))
	check(client.Agent().UpdateTTL("service:go", "fine", api.HealthPassing))
	for index := uint64(0); ; {
		entries, meta, err := client.Health().Service("web", "", true, &api.QueryOptions{WaitIndex: index})
		check(err)
		for _, entry := range entries {
			fmt.Print(entry.Service.Port, " ")
		}
		fmt.Println()
		index = meta.LastIndex
	}
}
