package agent

import (
	"cmp"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/agent/identity"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/telemetry"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/version"
)

// announcer keeps this agent's gossip tags up to date. Among other things, the tags have the agent's posture: how strictly it
// encrypts gossip and RPC (see tlsutil.Posture).
type announcer struct {
	a              *Agent
	retagRequested chan struct{} // signaled to update the tags at once
	warnedTagsFull atomic.Bool   // the warning that the posture does not fit into the tags was logged
	lanSize        atomic.Int64  // size of the LAN pool at the last update
	// adoptionKey identifies the private key for which a client agent will request its first certificate.
	adoptionKey identity.AdoptionKey

	mu       sync.Mutex          // held while the tags change; guards schedule
	schedule members.TagSchedule // decides when a change of the LAN tags is announced
}

func newAnnouncer(a *Agent) *announcer {
	return &announcer{a: a, retagRequested: make(chan struct{}, 1)}
}

// retagEvery is how often this agent updates the posture in its gossip tags. The posture can change without a reload, for example
// when the agent accepts plaintext.
const retagEvery = 5 * time.Second

// retagSoon requests an immediate retag. It does not wait for the update.
func (n *announcer) retagSoon() { sleep.Wake(n.retagRequested) }

// updater returns a function that brings the posture in the gossip tags and the
// metrics up to date.
func (n *announcer) updater() func() {
	failedLastTime := false
	return func() {
		n.a.tls.MeasureExpiry()
		err := n.retag(n.a.cfg.Load())
		if err != nil && !failedLastTime && n.a.lifecycle.ctx.Err() == nil {
			n.a.log.Warn("could not update the gossip tags, so other agents see the old encryption of this one", "error", err)
		}
		failedLastTime = err != nil
	}
}

// tags returns what this agent announces in a pool, except for its encryption. The tag
// use_tls follows the TLS settings that are in force.
func (n *announcer) tags(cfg *config.Config, kind gossip.Kind) members.Tags {
	t := members.Tags{
		Role: members.RoleClient, Datacenter: cfg.Node.Datacenter, ID: n.a.nodeID, Build: version.Tag(),
		Protocol: strconv.Itoa(cmp.Or(cfg.Server.Protocol, version.ProtocolDefault)), Cluster: n.a.cluster(),
	}
	hasOtherDatacenters := kind != gossip.LAN
	t.SetCallerAddrs(n.a.callsFrom.Announced(hasOtherDatacenters))
	if kind == gossip.LAN {
		if name, fails := n.a.audit.FailingSink(); fails {
			t.FailingSink = cmp.Or(name, "-") // "" would mean that no sink of the audit log fails
		}
	}
	if !cfg.Node.Server {
		t.SetSymptoms(n.a.checkup.Announced())
		t.ReconnectTimeout = cfg.Join.AdvertiseReconnectTimeout
		t.AdoptionKey = n.adoptionKey.Fingerprint(identitySettings(cfg), n.a.log)
		return t
	}
	t.Role, t.RPCPort, t.RaftProtocol = members.RoleServer, uint16(cfg.Ports.Server), members.RaftProtocol
	t.LogFormat, t.WriteIDs = members.LogFormat, true
	t.ACLs, t.Protections = cfg.ACL.Enabled, protections(cfg)
	t.Bootstrap, t.Expect = cfg.Server.Bootstrap, cfg.Server.BootstrapExpect
	s := n.a.tls.RPC()
	t.TLS = s.HasCA && s.HasCert
	if kind == gossip.LAN {
		t.WANPort = uint16(max(cfg.Ports.SerfWAN, 0)) // a negative port turns the WAN pool off
		t.ElectionTimeout, t.ExactChecks = electionTimeout(cfg), true
		t.MayBeReplacement = t.Cluster == wire.NoCluster && n.a.awaitsJoinAddress(cfg)
		t.Backups = server.BackupSettings(cfg.Server.Backup).Encryption()
	}
	return t
}

// areaTags returns what this server announces in its network areas.
func (n *announcer) areaTags() members.Tags {
	tags := n.tags(n.a.cfg.Load(), gossip.Area)
	tags.Encryption = n.a.encryptionSummary(gossip.WAN) // areas announce the same as the WAN pool
	return tags
}

// retag updates the tags in all pools, and the metrics of encryption. It keeps tags that an operator has set. A client agent in a large
// pool postpones most changes: see members.TagsMayLag.
func (n *announcer) retag(cfg *config.Config) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.a.lifecycle.ctx.Err() != nil {
		return nil // the agent stops, and SetTags would wait for pools that send nothing any more
	}
	report := n.a.encryptionParts().Brief()
	telemetry.Encryption(report)
	n.lanSize.Store(int64(members.PoolSize(n.a.lan)))
	var errs []error
	announce := func(pool *gossip.Pool, tags members.Tags) {
		if pool.Leaving() {
			return // memberlist ignores new tags then, and Serf's SetTags would wait in vain for their broadcast
		}
		errs = append(errs, pool.UpdateTags(func(current map[string]string) map[string]string {
			next := n.replaceTags(current, tags)
			if pool == n.a.lan && !n.schedule.IsDue(current, next, pool.NumAlive(), time.Now()) {
				return current
			}
			return next
		}))
	}
	for kind, pool := range n.a.pools() {
		tags := n.tags(cfg, kind)
		tags.Encryption = encryption.Summary(report, kind)
		if kind == gossip.LAN {
			n.a.reports.AddTags(&tags)
		}
		announce(pool, tags)
	}
	if links := n.a.areas.Links(); len(links) > 0 {
		tags := n.areaTags()
		for _, l := range links {
			announce(l.Pool, tags)
		}
	}
	return errors.Join(errs...)
}

// replaceTags returns the tags to announce in place of the current tags. If the tags exceed their size limit, it drops optional
// tags. If the posture is among them, it logs a warning once.
func (n *announcer) replaceTags(current map[string]string, tags members.Tags) map[string]string {
	next, someTagsDropped := tags.Replace(current)
	postureDropped := someTagsDropped && tags.Encryption.Known() && next[members.EncryptionTag] == ""
	if postureDropped && !n.warnedTagsFull.Swap(true) {
		n.a.log.Warn("the gossip tags have no room for this agent's encryption step, so other agents do not see it",
			"tag", members.EncryptionTag)
	}
	return next
}

// keyOf returns the fingerprint of the gossip key that a member announces. It returns "" if the member announces none, or is a
// client agent in a large pool, whose tag may be out of date.
func (n *announcer) keyOf(m gossip.Member) string {
	tags := members.ParseTags(m.Tags)
	if members.TagsMayLag(tags.Role, int(n.lanSize.Load())) {
		return ""
	}
	return tags.Encryption.Key
}
