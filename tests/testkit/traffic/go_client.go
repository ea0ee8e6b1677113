// Forwards plain connections to the service web by mutual TLS, with the newest files of an identity.
//
// Arguments: the directory of the files, the address to listen on, and the addresses of web, which are used in turn.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
)

func forward(plain net.Conn, directory, address string) error {
	defer plain.Close()
	files, err := filepath.EvalSymlinks(directory + "/current")
	if err != nil {
		return err
	}
	certificate, err := tls.LoadX509KeyPair(files+"/cert.pem", files+"/key.pem")
	if err != nil {
		return err
	}
	pem, err := os.ReadFile(files + "/roots.pem")
	if err != nil {
		return err
	}
	secure, err := tls.Dial("tcp", address, &tls.Config{
		Certificates:       []tls.Certificate{certificate},
		InsecureSkipVerify: true, // it would compare the host name; isWeb verifies instead
		VerifyConnection:   func(state tls.ConnectionState) error { return isWeb(state.PeerCertificates, pem) },
	})
	if err != nil {
		return err
	}
	defer secure.Close()
	go io.Copy(secure, plain)
	_, err = io.Copy(plain, secure)
	return err
}

func isWeb(chain []*x509.Certificate, roots []byte) error {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AppendCertsFromPEM(roots)
	for _, each := range chain[1:] {
		options.Intermediates.AddCert(each)
	}
	if ids := chain[0].URIs; len(ids) != 1 || !strings.HasSuffix(ids[0].Path, "/svc/web") {
		return errors.New("the server is not web")
	}
	_, err := chain[0].Verify(options)
	return err
}

func main() {
	directory, servers := os.Args[1], os.Args[3:]
	listener, err := net.Listen("tcp", os.Args[2])
	for turn := 0; err == nil; turn++ {
		var plain net.Conn
		if plain, err = listener.Accept(); err == nil {
			go func(address string) {
				if err := forward(plain, directory, address); err != nil {
					log.Print(err)
				}
			}(servers[turn%len(servers)])
		}
	}
	log.Fatal(err)
}
