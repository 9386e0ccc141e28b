package proof

import (
	"cmp"
	"context"
	"encoding/json"
	"net/netip"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/gossip"
	"lictor/rpc"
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
	Conns            *rpc.Pool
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
func (v *Verifier) Verify(ctx context.Context, lanOnly bool) (*Report, error) {
	if !v.running.TryLock() {
		return nil, ErrBusy
	}
	defer v.running.Unlock()
	// Before the probes, collect what the agents report about themselves, in two ways at the same time: the self-reports that
	// client agents send to the servers, and the rows that come over gossip.
	var selfReports wire.SelfReports
	var selfReportsErr error
	var asked sync.WaitGroup
	asked.Go(func() {
		selfReportsErr = v.Call(ctx, wire.MethodOperatorSelfReports, &wire.EncryptionRequest{}, &selfReports)
	})
	rows, err := v.Gatherer.Rows(ctx)
	asked.Wait()
	if err != nil {
		return nil, err
	}
	httpPort, httpsPort := v.Ports()
	keyFingerprint, _ := v.LAN.Fingerprints()
	// The witness supplies what each agent says about itself, as opposed to what the probes find.
	witness := Witness{Node: v.LAN.LocalMember().Name, Self: v.Self, TLS: v.TLS, Conns: v.Conns,
		SelfReports: selfReports.Reports, Failed: selfReportsErr}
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
	report, err := Run(ctx, pc, lanOnly)
	if err != nil {
		return nil, err
	}
	v.Latest.Keep(v.Datacenter, report)
	v.Log.Info("encryption verified from outside", "strict", report.Strict, "members", len(report.Members))
	return report, nil
}

// VerifyAsJSON is Verify for an operator who asks through another agent. The result is JSON.
func (v *Verifier) VerifyAsJSON(ctx context.Context) ([]byte, error) {
	const lanOnly = false
	report, err := v.Verify(ctx, lanOnly)
	if err != nil {
		return nil, err
	}
	return json.Marshal(report)
}
