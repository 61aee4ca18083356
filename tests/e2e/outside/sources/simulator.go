// Serves govmomi's simulator of a vCenter, or with "esx" of an ESXi host, on loopback. Prints its address and the fingerprint of its
// certificate, and ends with its standard input.
package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"math/big"
	"net/url"
	"os"

	"github.com/vmware/govmomi/simulator"
	"github.com/vmware/govmomi/vim25/types"
)

// The simulator's own certificate has an RSA key that is too short for rustls.
func selfSigned() tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		log.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		log.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// Several of the simulator's VMs share one card, and so its MAC address.
func separateCards() {
	for number, vm := range simulator.Map.All("VirtualMachine") {
		devices := vm.(*simulator.VirtualMachine).Config.Hardware.Device
		for index, device := range devices {
			if shared, ok := device.(*types.VirtualE1000); ok {
				own := *shared
				own.MacAddress = fmt.Sprintf("00:50:56:00:00:%02x", number)
				devices[index] = &own
			}
		}
	}
}

func main() {
	model := simulator.VPX()
	if os.Args[1] == "esx" {
		model = simulator.ESX()
	}
	defer model.Remove()
	if err := model.Create(); err != nil {
		log.Fatal(err)
	}
	separateCards()
	model.Service.TLS = &tls.Config{Certificates: []tls.Certificate{selfSigned()}}
	model.Service.Listen = &url.URL{Host: "127.0.0.1:0", User: url.UserPassword("admin", os.Args[2])}
	server := model.Service.NewServer()
	fmt.Printf("%s %x\n", server.URL.Host, sha256.Sum256(server.Certificate().Raw))
	_, _ = io.Copy(io.Discard, os.Stdin)
}
