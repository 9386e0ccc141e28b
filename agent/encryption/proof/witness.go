package proof

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"lictor/agent/members"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Witness finds out what members report about their own encryption.
type Witness struct {
	Node  string                    // this agent's name
	Self  func() wire.EncryptionRow // its own report
	TLS   *tlsutil.Configurator
	Conns *rpcclient.Pool
	// SelfReports waits for the reports that the client agents send to the servers, and returns them by node name, whether
	// authenticated or not.
	SelfReports func() (map[string][]*wire.SelfReport, error)
}

// reportTimeout limits how long one server may take to report how it encrypts.
const reportTimeout = 5 * time.Second

// Says implements Config.Says. It returns a member's own report of its encryption, received over a connection on which the member
// has presented its certificate. This agent calls a server directly. For a client agent, it uses SelfReports. If Says returns
// reports together with an error, the reports are not authenticated and prove nothing.
func (w *Witness) Says(ctx context.Context, m gossip.Member) (reports []wire.EncryptionReport, err error) {
	switch s := members.Parse(m); {
	case m.Name == w.Node:
		return []wire.EncryptionReport{*w.Self().Report}, nil
	case s.RPCAddr.IsValid(): // only servers have an RPC address
		reports, err = w.serverReport(ctx, s)
	default:
		reports, err = w.clientReports(m.Name)
	}
	if settings := w.TLS.RPC(); !settings.VerifyOutgoing || !settings.VerifyServerHostname {
		err = errors.New("this agent does not verify the servers that it calls, " +
			"so it cannot trust their responses (verify_server_hostname is off)")
	}
	return reports, err
}

// clientReports returns the reports that a client agent has sent with a certificate. If there are none, it returns the unauthenticated
// reports and an error.
func (w *Witness) clientReports(node string) ([]wire.EncryptionReport, error) {
	selfReports, err := w.SelfReports()
	if err != nil {
		return nil, err
	}
	var authenticated, unauthenticated []wire.EncryptionReport
	for _, st := range selfReports[node] {
		if st.Certificate != "" {
			authenticated = append(authenticated, st.Report)
		} else {
			unauthenticated = append(unauthenticated, st.Report)
		}
	}
	if len(authenticated) == 0 {
		return unauthenticated, errors.New("it has not used its certificate to send its report to a server; " +
			"it may be an older version or another program")
	}
	return authenticated, nil
}

// serverReport asks a server over RPC. The server must show a certificate for a server of
// its datacenter. Since other servers have such a certificate too, it must also report
// the right name and ID.
func (w *Witness) serverReport(ctx context.Context, s members.Member) ([]wire.EncryptionReport, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var status wire.EncryptionStatus
	req := &wire.EncryptionRequest{Datacenter: s.Datacenter, Self: true}
	err := w.Conns.Call(ctx, s.Target(), wire.MethodOperatorEncryptionStatus, req, &status)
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

// APIPorts returns the ports of the API of each agent that answered, by name. The ports
// come from gossip and are not trusted: a proof only uses them to know where to look.
func APIPorts(rows []wire.EncryptionRow) map[string][]int {
	ports := map[string][]int{}
	for _, r := range rows {
		if r.Report == nil {
			continue
		}
		if r.Report.Cut && len(r.Report.API) == 0 { // the report was shortened to fit, so the agent may have ports that it does not list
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

// ParseReport decodes the result of a verification that a server of the datacenter dc has run.
func ParseReport(dc string, reply *wire.VerifyEncryptionReply) (*Report, error) {
	var report Report
	if err := json.Unmarshal(reply.Report, &report); err != nil {
		return nil, fmt.Errorf("datacenter %s sent a report that cannot be read", dc)
	}
	return &report, nil
}
