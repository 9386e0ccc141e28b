package proof

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// defaultHTTPPort is the port on which this agent probes the API of other agents if it has no HTTP port itself.
const defaultHTTPPort = 8500

// Verifier runs the verifications of an agent, one at a time. The exported fields are required, except WAN.
type Verifier struct {
	Node, Datacenter string
	Source           netip.Addr // the address to connect from; zero for any
	LAN, WAN         *gossip.Pool
	Areas            func() []gossip.Member
	TLS              *tlsutil.Configurator
	Conns            *rpcclient.Pool
	Gatherer         *encryption.Gatherer
	Call             func(ctx context.Context, method string, args, reply any) error // calls a server
	Self             func() wire.EncryptionRow                                       // this agent's row, with its inventory
	Ports            func() (http, https int)                                        // of this agent's API; zero or less if it has none
	Latest           *Latest                                                         // gets the outcomes
	Log              hclog.Logger

	running sync.Mutex
}

// Verify probes what the ports of every live member accept. It returns
// ErrBusy if another call is running.
func (v *Verifier) Verify(ctx context.Context, pools Pools) (*Report, error) {
	if !v.running.TryLock() {
		return nil, ErrBusy
	}
	defer v.running.Unlock()
	// The client agents of a large cluster take seconds to send their self-reports to the servers, so the probes run meanwhile.
	var collecting sync.WaitGroup
	defer collecting.Wait()
	selfReports := sync.OnceValues(func() (map[string][]*wire.SelfReport, error) { return v.collectSelfReports(ctx) })
	collecting.Go(func() { _, _ = selfReports() }) // the witness gets the results
	// The rows come over gossip, and say which ports to probe.
	rows, err := v.Gatherer.Rows(ctx)
	if err != nil {
		return nil, err
	}
	httpPort, httpsPort := v.Ports()
	keyFingerprint, _ := v.LAN.Fingerprints()
	// The witness supplies what each agent says about itself, as opposed to what the probes find.
	witness := Witness{Node: v.LAN.LocalMember().Name, Self: v.Self, TLS: v.TLS, Conns: v.Conns, SelfReports: selfReports}
	pc := Config{
		Node: v.Node, Datacenter: v.Datacenter, Key: keyFingerprint, LAN: v.LAN, TLS: v.TLS, Source: v.Source,
		HTTPPort: cmp.Or(max(httpPort, 0), defaultHTTPPort), HTTPSPort: httpsPort,
		APIPorts: APIPorts(rows), Says: witness.Says, Areas: v.Areas,
	}
	if v.WAN != nil { // an interface with a nil pool would not be nil
		pc.WAN = v.WAN
	}
	// Name the peers that this agent is cut off from. It cannot probe them, so the result must not claim to cover the whole
	// cluster.
	for _, t := range v.Gatherer.Self().Report.Troubles {
		if t.Apart {
			pc.Apart = append(pc.Apart, strings.TrimSpace(t.Node+" "+t.Peer)+": "+t.Reason)
		}
	}
	report, err := Run(ctx, pc, pools)
	if err != nil {
		return nil, err
	}
	v.Latest.Keep(v.Datacenter, report)
	v.Log.Info("encryption verified from outside", "strict", report.Strict, "members", len(report.Members))
	return report, nil
}

// collectSelfReports implements Witness.SelfReports.
func (v *Verifier) collectSelfReports(ctx context.Context) (map[string][]*wire.SelfReport, error) {
	var reply wire.SelfReports
	if err := v.Call(ctx, wire.MethodOperatorSelfReports, &wire.EncryptionRequest{}, &reply); err != nil {
		return nil, fmt.Errorf("the servers did not ask it: %w", err)
	}
	byNode := map[string][]*wire.SelfReport{}
	for i, s := range reply.Reports {
		byNode[s.Node] = append(byNode[s.Node], &reply.Reports[i])
	}
	return byNode, nil
}

// VerifyAsJSON is Verify for an operator who asks through another agent. The result is JSON.
func (v *Verifier) VerifyAsJSON(ctx context.Context) ([]byte, error) {
	report, err := v.Verify(ctx, AllPools)
	if err != nil {
		return nil, err
	}
	return json.Marshal(report)
}
