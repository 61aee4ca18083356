// Pauses a domain with go-libvirt, which does not use libvirt's C library, and prints its states and the event.
package main

import (
	"context"
	"fmt"
	"net"
	"os"

	"github.com/digitalocean/go-libvirt"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	socket, err := net.Dial("unix", os.Args[1])
	check(err)
	client := libvirt.New(socket)
	check(client.Connect())
	events, err := client.LifecycleEvents(context.Background())
	check(err)
	domains, _, err := client.ConnectListAllDomains(1, libvirt.ConnectListDomainsActive)
	check(err)
	for _, change := range []func(libvirt.Domain) error{client.DomainSuspend, client.DomainResume} {
		check(change(domains[0]))
		state, _, err := client.DomainGetState(domains[0], 0)
		check(err)
		fmt.Println(domains[0].Name, "state", state, "event", (<-events).Event)
	}
	check(client.Disconnect())
}
