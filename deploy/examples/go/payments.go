// The service payments accepts only clients of the service shop, and always uses the newest certificates.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"net/http"
	"os"
	"path/filepath"
)

// fromFiles reads the identity for each new connection. That takes a fraction of the time of a handshake.
func fromFiles(*tls.ClientHelloInfo) (*tls.Config, error) {
	// Follow the link once, so that all files belong together.
	files, err := filepath.EvalSymlinks("/run/caserver/payments/current")
	if err != nil {
		return nil, err
	}
	certificate, err := tls.LoadX509KeyPair(files+"/cert.pem", files+"/key.pem")
	if err != nil {
		return nil, err
	}
	own, err := x509.ParseCertificate(certificate.Certificate[0])
	if err != nil {
		return nil, err
	}
	pem, err := os.ReadFile(files + "/roots.pem")
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{
		Certificates:     []tls.Certificate{certificate},
		ClientAuth:       tls.RequireAndVerifyClientCert,
		ClientCAs:        roots,
		VerifyConnection: only("spiffe://" + own.URIs[0].Host + "/ns/default/dc/dc1/svc/shop"),
		// Some versions of Go resume the session of a revoked client, although its root is gone (CVE-2025-68121).
		SessionTicketsDisabled: true,
	}, nil
}

// only compares the whole SPIFFE ID: another trust domain may have a service with the same path.
func only(id string) func(tls.ConnectionState) error {
	return func(connection tls.ConnectionState) error {
		if ids := connection.PeerCertificates[0].URIs; len(ids) != 1 || ids[0].String() != id {
			return errors.New("the client is not " + id)
		}
		return nil
	}
}

func main() {
	listener, err := tls.Listen("tcp", ":8445", &tls.Config{GetConfigForClient: fromFiles})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(http.Serve(listener, http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		answer.Write([]byte("paid\n"))
	})))
}
