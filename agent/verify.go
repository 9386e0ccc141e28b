package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// defaultHTTPPort is the port on which an agent without an HTTP port of its own looks for
// the API of others.
const defaultHTTPPort = 8500

// VerifyEncryption probes what the ports of every live member accept. It returns
// proof.ErrBusy if another call is running.
func (a *Agent) VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error) {
	if !a.verifying.TryLock() {
		return nil, proof.ErrBusy
	}
	defer a.verifying.Unlock()
	var statements wire.EncryptionStatements
	var stated error
	var asked sync.WaitGroup
	asked.Go(func() {
		stated = a.RPC(ctx, wire.MethodOperatorEncryptionStatements, &wire.EncryptionRequest{}, &statements)
	})
	rows, err := a.gatherer.Rows(ctx)
	asked.Wait()
	if err != nil {
		return nil, err
	}
	cfg := a.cfg.Load()
	key, _ := a.lan.Fingerprints()
	pc := proof.Config{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Key: key, LAN: a.lan, TLS: a.tls, Source: cfg.Network.Source(),
		HTTPPort: cmp.Or(max(cfg.Ports.HTTP, 0), defaultHTTPPort), HTTPSPort: cfg.Ports.HTTPS,
		APIPorts: apiPorts(rows),
		Says: func(ctx context.Context, m gossip.Member) ([]wire.EncryptionReport, error) {
			return a.memberReports(ctx, m, statements.Statements, stated)
		},
	}
	if a.wan != nil { // an interface with a nil pool would not be nil
		pc.WAN = a.wan
	}
	pc.Areas = a.areas.Members
	for _, t := range a.encryptionReport().Troubles {
		if t.Apart && encryption.IsRecent(t.Last) {
			pc.Apart = append(pc.Apart, strings.TrimSpace(t.Node+" "+t.Peer)+": "+t.Reason)
		}
	}
	report, err := proof.Run(ctx, pc, lanOnly)
	if err != nil {
		return nil, err
	}
	a.proofs.Keep(cfg.Node.Datacenter, report)
	a.log.Info("encryption verified from outside", "strict", report.Strict, "members", len(report.Members))
	return report, nil
}

// verifyForOthers is VerifyEncryption for an operator who asks through another agent. The result is JSON.
func (a *Agent) verifyForOthers(ctx context.Context) ([]byte, error) {
	report, err := a.VerifyEncryption(ctx, false)
	if err != nil {
		return nil, err
	}
	return json.Marshal(report)
}

// reportTimeout limits how long one server may take to report how it encrypts.
const reportTimeout = 5 * time.Second

// memberReports returns what a member reports about its own encryption, to a receiver to
// which it has shown its certificate. This agent asks servers itself. Client agents have
// sent their statements to the servers; if that failed, failed has the reason. Reports that
// come with an error prove nothing: anybody may have sent them.
func (a *Agent) memberReports(ctx context.Context, m gossip.Member, statements []wire.EncryptionStatement, failed error) (reports []wire.EncryptionReport, err error) {
	switch s := members.Parse(m); {
	case m.Name == a.lan.LocalMember().Name:
		return []wire.EncryptionReport{*a.localRow().Report}, nil
	case s.RPCAddr.IsValid():
		reports, err = a.serverReport(ctx, s)
	case failed != nil:
		err = fmt.Errorf("the servers did not ask it: %w", failed)
	default:
		reports, err = statedBy(m.Name, statements)
	}
	if settings := a.tls.RPC(); !settings.VerifyOutgoing || !settings.VerifyServerHostname {
		err = errors.New("this agent does not verify the servers that it calls, so it cannot believe what they say (verify_outgoing and verify_server_hostname are off)")
	}
	return reports, err
}

// statedBy returns the reports that a client agent has sent with a certificate. If there are none, it
// returns an error, and those that came without one.
func statedBy(node string, statements []wire.EncryptionStatement) ([]wire.EncryptionReport, error) {
	var proven, others []wire.EncryptionReport
	for _, st := range statements {
		switch {
		case st.Node != node:
		case st.Certificate != "":
			proven = append(proven, st.Report)
		default:
			others = append(others, st.Report)
		}
	}
	if len(proven) == 0 {
		return others, errors.New("it has not sent its report to a server with its certificate; it may be an older version or another program")
	}
	return proven, nil
}

// serverReport asks a server over RPC. The server must show a certificate for a server of
// its datacenter. Since other servers have such a certificate too, it must also report
// the right name and ID.
func (a *Agent) serverReport(ctx context.Context, s members.Member) ([]wire.EncryptionReport, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var status wire.EncryptionStatus
	err := a.conns.Call(ctx, s.Target(), wire.MethodOperatorEncryptionStatus, &wire.EncryptionRequest{Datacenter: s.Datacenter, Self: true}, &status)
	if err != nil {
		return nil, err
	}
	name := strings.TrimSuffix(s.Name, "."+s.Datacenter) // the WAN pool adds the datacenter to the name
	for _, r := range status.Rows {
		if r.Node == name && r.ID == s.ID && r.Report != nil {
			return []wire.EncryptionReport{*r.Report}, nil
		}
	}
	if len(status.Rows) == 1 {
		return nil, fmt.Errorf("another server answers at its address: %.100q", status.Rows[0].Node)
	}
	return nil, errors.New("the server at its address does not report its name")
}

// apiPorts returns the ports of the API of each agent that answered, by name. The ports
// come from gossip and are not trusted: a proof only uses them to know where to look.
func apiPorts(rows []wire.EncryptionRow) map[string][]int {
	ports := map[string][]int{}
	for _, r := range rows {
		if r.Report == nil || r.Report.Cut && len(r.Report.API) == 0 {
			continue
		}
		ports[r.Node] = nil // it answered, even if it has no ports
		for _, l := range r.Report.API {
			if addrPort, err := netip.ParseAddrPort(l.Addr); err == nil { // a unix socket has no port
				ports[r.Node] = append(ports[r.Node], int(addrPort.Port()))
			}
		}
	}
	return ports
}
