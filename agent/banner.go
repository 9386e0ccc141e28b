package agent

import (
	"lictor/agent/httpapi/sockets"
)

// Banner is the information in the start banner. It comes from the running listeners and
// pools, not from the configuration. A port is -1 if nothing listens on it.
type Banner struct {
	NodeName, Datacenter  string
	Server, Bootstrap     bool
	ClientAddr            string
	HTTP, HTTPS, DNS, RPC int
	ClusterAddr           string
	LAN, WAN              int
	GossipEncrypt         bool
	RPCTLS, TLSIncoming   bool
	Pages                 string // the URL of the web pages, with a final slash; only for a -dev agent
}

// Banner returns the information for the start banner. Start must have returned.
func (a *Agent) Banner() Banner {
	cfg := a.cfg.Load()
	settings := a.tls.RPC()
	b := Banner{
		NodeName:      cfg.Node.Name,
		Datacenter:    cfg.Node.Datacenter,
		Server:        cfg.Node.Server,
		Bootstrap:     cfg.Server.Bootstrap,
		HTTP:          a.listeners.Port(sockets.HTTP),
		HTTPS:         a.listeners.Port(sockets.HTTPS),
		DNS:           a.listeners.DNSPort(),
		RPC:           a.listeners.Port(sockets.LocalRPC),
		LAN:           -1,
		WAN:           -1,
		RPCTLS:        settings.VerifyOutgoing,
		TLSIncoming:   settings.VerifyIncoming,
		GossipEncrypt: a.lan.Encrypted(),
	}
	if len(cfg.Network.Client) > 0 {
		b.ClientAddr = cfg.Network.Client[0].String()
	}
	if cfg.Node.Dev && cfg.HTTP.UIPath != "" {
		b.Pages = a.listeners.PagesURL(cfg.HTTP.UIPath)
	}
	m := a.lan.LocalMember()
	b.ClusterAddr, b.LAN = m.Addr.String(), int(m.Port)
	if a.wan != nil {
		b.WAN = int(a.wan.LocalMember().Port)
		b.GossipEncrypt = b.GossipEncrypt && a.wan.Encrypted()
	}
	return b
}
