package enroll

import (
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file makes the membership of a new cluster's first server. All agents of such a cluster encrypt gossip and RPC from the start.

// ClusterOptions has the settings for a new cluster.
type ClusterOptions struct {
	CA        authority.Options
	GossipKey []byte
	Lifetime  time.Duration // of the server's certificate
}

// CreateCluster makes the agent the first server of a new cluster.
func (a Agent) CreateCluster(o ClusterOptions) error {
	root, err := authority.NewWith(a.DataDir, o.CA).First(a.Trial(authority.ForMembers | authority.ForServices))
	if err != nil {
		return err
	}
	first, err := a.NewFirstServer(root, o)
	if err != nil {
		return err
	}
	return first.Save(nil)
}

// Trial returns the trial of a CA for a cluster that begins with this server.
func (a Agent) Trial(kinds authority.Kinds) authority.Trial {
	return authority.Trial{Kinds: kinds, Datacenter: a.Datacenter, Domain: a.Domain, IPs: authority.Member{Addr: a.Addr}.Addresses()}
}

// FirstServer is the membership of a first server, before it is stored.
type FirstServer struct {
	Row *wire.RosterRow

	agent      Agent
	key        []byte
	membership *wire.Membership
}

// NewFirstServer makes the agent's key and certificate. The key of root must be in data_dir or in o.CA.
func (a Agent) NewFirstServer(root *wire.CARoot, o ClusterOptions) (*FirstServer, error) {
	key, request, err := tlsutil.NewRequest()
	if err != nil {
		return nil, err
	}
	cert, err := a.issue(authority.NewWith(a.DataDir, o.CA), root, request, authority.Member{Node: a.Node}, o.Lifetime)
	if err != nil {
		return nil, err
	}
	chain, err := tlsutil.ParseCertificates(cert)
	if err != nil {
		return nil, err
	}
	return &FirstServer{
		Row: roster.RowOf(chain[0], a.Node, tlsutil.RoleServer), agent: a, key: key,
		membership: &wire.Membership{
			Datacenter: a.Datacenter, Domain: a.Domain, Certificate: string(cert), Roots: root.RootCert,
			GossipKeys: [][]byte{o.GossipKey}, Time: time.Now(), Settings: wire.SecureStrict.Settings(),
		},
	}, nil
}

// Save makes the agent a member. plan is what the cluster has decided about its encryption, or nil. The agent obeys it from its first start.
func (f *FirstServer) Save(plan *wire.SecurePlan) error {
	if plan.HasStep() {
		f.membership.Step, f.membership.Settings = plan.Step, plan.Settings()
	}
	return f.agent.save(f.membership, f.key, &settings{NodeName: f.agent.ChosenNode, BootstrapExpect: 1, ReplacesCert: f.agent.ReplacesCert})
}
