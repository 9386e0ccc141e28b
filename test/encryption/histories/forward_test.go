package histories

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file checks the second promise: the trust of a member only moves forward.

// progress is how far the trust of a member has come.
type progress struct {
	statement uint64          // the number of its stored statement
	refuses   map[*theft]bool // the stolen certificates that it has refused; nil for a member without checksCallers
	mayGoBack bool            // it was started with a join token, an older disk or peers.json, and is not back yet
}

// checksCallers gives an agent an HTTPS port that shows which certificates it accepts.
var checksCallers = harness.Keys{"ports": harness.Keys{"https": 8501}, "tls": harness.Keys{"https": harness.Keys{"verify_incoming": true}}}

// allowGoingBack is for a member whose trust the operator resets.
func (m *machine) allowGoingBack() {
	m.seen.mayGoBack = true
	clear(m.seen.refuses)
}

// storedStatement returns the statement in a data directory. It is empty if there is none.
func storedStatement(dataDir string) wire.Statement {
	var stored struct{ Current string }
	var statement wire.Statement
	text, err := os.ReadFile(filepath.Join(dataDir, "authority", "statements.json"))
	if err != nil || json.Unmarshal(text, &stored) != nil || json.Unmarshal([]byte(stored.Current), &statement) != nil {
		return wire.Statement{}
	}
	return statement
}

func statementNumber(dataDir string) uint64 { return storedStatement(dataDir).Number }

// isDeciding reports whether too few of the servers in a client's statement are left to sign the next one. The client then gives the others
// roster.Patience to answer, and confirms nothing meanwhile.
func (h *history) isDeciding(client *machine) bool {
	known := storedStatement(client.DataDir()).Servers
	signers := filter(h.servers(), func(s *machine) bool {
		id, _ := os.ReadFile(filepath.Join(s.DataDir(), "node-id"))
		return slices.ContainsFunc(known, func(server wire.StatementServer) bool { return server.ID == string(id) })
	})
	return len(known) > 0 && 2*len(signers) <= len(known)
}

func (h *history) checkStatementNumbers() {
	for _, m := range filter(h.members, isRunning) {
		number := statementNumber(m.DataDir())
		if number < m.seen.statement && !m.seen.mayGoBack {
			h.t.Fatalf("%s has gone back from statement %d to %d without a join token", m.Name, m.seen.statement, number)
		}
		m.seen.statement = number
	}
}

// awaitRefusals waits until the present members refuse a stolen certificate. They must never accept it again.
func (h *history) awaitRefusals(stolen *theft) {
	for _, m := range filter(h.members, isPresent) {
		if m.seen.refuses == nil || stolen.certificate == nil {
			continue
		}
		h.awaitWithAdvice(m.Name+" to refuse the certificate of "+stolen.name, func() error {
			if err := callWith(stolen.certificate, m); err == nil || !strings.Contains(err.Error(), "remote error: tls") {
				return errors.Join(errors.New("there is no TLS alert"), err)
			}
			return nil
		})
		m.seen.refuses[stolen] = true
	}
}

func (h *history) checkRefusals() {
	for _, m := range filter(h.members, isRunning) {
		for stolen := range m.seen.refuses {
			if callWith(stolen.certificate, m) == nil {
				h.t.Fatalf("%s accepts the revoked certificate of %s again", m.Name, stolen.name)
			}
		}
	}
}

// callWith makes a request to the HTTPS port of a member. It returns nil if there is any response.
func callWith(certificate *tls.Certificate, m *machine) error {
	config := &tls.Config{
		InsecureSkipVerify:   true, // a thief does not care
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil },
	}
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: 5 * time.Second}
	response, err := client.Get("https://" + m.Addr(harness.HTTPSPort) + "/v1/agent/services")
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// watch checks for a while that nothing bad happens. It needs no leader.
func (h *history) watch(duration time.Duration) {
	h.record("watch for %s", duration)
	for end := time.Now().Add(duration); time.Now().Before(end); {
		time.Sleep(time.Second) // real time: the length of the fault, in which the agents' own timers must expire
		h.checkStatementNumbers()
		h.checkGossipKeys()
		h.checkRefusals()
	}
}
