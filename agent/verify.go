package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"sync"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
)

// defaultHTTPPort is the port on which this agent probes the API of other agents if it has no HTTP port itself.
const defaultHTTPPort = 8500

// VerifyEncryption probes what the ports of every live member accept. It returns
// proof.ErrBusy if another call is running.
func (a *Agent) VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error) {
	if !a.verifying.TryLock() {
		return nil, proof.ErrBusy
	}
	defer a.verifying.Unlock()
	// Before the probes, collect what the agents report about themselves, in two ways at the same time: the self-reports that
	// client agents send to the servers, and the rows that come over gossip.
	var selfReports wire.SelfReports
	var selfReportsErr error
	var asked sync.WaitGroup
	asked.Go(func() {
		selfReportsErr = a.RPC(ctx, wire.MethodOperatorSelfReports, &wire.EncryptionRequest{}, &selfReports)
	})
	rows, err := a.gatherer.Rows(ctx)
	asked.Wait()
	if err != nil {
		return nil, err
	}
	cfg := a.cfg.Load()
	keyFingerprint, _ := a.lan.Fingerprints()
	// The witness supplies what each agent says about itself, as opposed to what the probes find.
	witness := proof.Witness{Node: a.lan.LocalMember().Name, Self: a.localRow, TLS: a.tls, Conns: a.conns,
		SelfReports: selfReports.Reports, Failed: selfReportsErr}
	pc := proof.Config{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Key: keyFingerprint, LAN: a.lan, TLS: a.tls, Source: cfg.Network.Source(),
		HTTPPort: cmp.Or(max(cfg.Ports.HTTP, 0), defaultHTTPPort), HTTPSPort: withBoundHTTPS(cfg, a.listeners.Set).Ports.HTTPS,
		APIPorts: proof.APIPorts(rows), Says: witness.Says, Areas: a.areas.Members,
	}
	if a.wan != nil { // an interface with a nil pool would not be nil
		pc.WAN = a.wan
	}
	// Name the peers that this agent is cut off from. It cannot probe them, so the result must not claim to cover the whole
	// cluster.
	for _, t := range a.encryptionReport().Troubles {
		if t.Apart {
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

// verifyEncryptionAsJSON is VerifyEncryption for an operator who asks through another agent. The result is JSON.
func (a *Agent) verifyEncryptionAsJSON(ctx context.Context) ([]byte, error) {
	const lanOnly = false
	report, err := a.VerifyEncryption(ctx, lanOnly)
	if err != nil {
		return nil, err
	}
	return json.Marshal(report)
}
