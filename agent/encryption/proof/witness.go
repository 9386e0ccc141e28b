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
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Witness finds out what members report about their own encryption.
type Witness struct {
	Node  string                    // this agent's name
	Self  func() wire.EncryptionRow // its own report
	TLS   *tlsutil.Configurator
	Conns *rpc.Pool
	// Statements are what the client agents have sent to the servers. Failed is the reason if the servers did not ask them.
	Statements []wire.EncryptionStatement
	Failed     error
}

// reportTimeout limits how long one server may take to report how it encrypts.
const reportTimeout = 5 * time.Second

// Says implements Config.Says. It returns what a member reports about its own encryption, to a receiver to
// which it has shown its certificate. This agent asks servers itself. Client agents have
// sent their statements to the servers. Reports that come
// with an error prove nothing: anybody may have sent them.
func (w *Witness) Says(ctx context.Context, m gossip.Member) (reports []wire.EncryptionReport, err error) {
	switch s := members.Parse(m); {
	case m.Name == w.Node:
		return []wire.EncryptionReport{*w.Self().Report}, nil
	case s.RPCAddr.IsValid():
		reports, err = w.serverReport(ctx, s)
	case w.Failed != nil:
		err = fmt.Errorf("the servers did not ask it: %w", w.Failed)
	default:
		reports, err = statedBy(m.Name, w.Statements)
	}
	if settings := w.TLS.RPC(); !settings.VerifyOutgoing || !settings.VerifyServerHostname {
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
func (w *Witness) serverReport(ctx context.Context, s members.Member) ([]wire.EncryptionReport, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var status wire.EncryptionStatus
	err := w.Conns.Call(ctx, s.Target(), wire.MethodOperatorEncryptionStatus, &wire.EncryptionRequest{Datacenter: s.Datacenter, Self: true}, &status)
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

// ParseReport decodes the result of a verification that a server of the datacenter dc has run.
func ParseReport(dc string, reply *wire.VerifyEncryptionReply) (*Report, error) {
	var report Report
	if err := json.Unmarshal(reply.Report, &report); err != nil {
		return nil, fmt.Errorf("datacenter %s has sent a report that cannot be read", dc)
	}
	return &report, nil
}
