package advice

import (
	"testing"
	"time"

	"lictor/test/harness"
)

// A server whose gossip needs a key does not know the server that wants to join its area.
func TestAdviceForOutsiderInArea(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(near, far console, message string){
		"retry-join": func(near, far console, message string) {
			near.runs("operator area delete -peer-datacenter=dc2")
			near.runs("operator area create -peer-datacenter=dc2 " + advised(near.t, message, `in (-[a-z-]+)`) + "=" + far.IP)
		},
		"TLS": func(_, far console, message string) {
			far.runs("operator area update -peer-datacenter=dc1 " + advised(far.t, message, `in datacenter dc2 \((-[a-z-]+)\)`))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, ca := harness.NewChecked(t), harness.MustCA(t, "CA")
			settings := []harness.Keys{harness.AreaKeys, harness.TLSFiles, {"encrypt": harness.GossipKey}}
			near, far := addConsole(t, c, "s1", settings...), addConsole(t, c, "s2", settings...)
			far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
			for _, s := range []console{near, far} {
				harness.PutTLSFiles(t, s.Agent, harness.IssueUntil(t, ca, time.Now().AddDate(1, 0, 0), harness.RoleName(true, s.Datacenter)), ca)
			}
			harness.Must(t, c.StartAll())
			near.runs("operator area create -peer-datacenter=dc2")
			far.runs("operator area create -peer-datacenter=dc1")
			join := "operator area join -peer-datacenter=dc1 " + near.IP
			follow(near, far, far.says(join, "shows no certificate"))
			far.runs(join)
			far.runs("kv put -datacenter=dc1 key")
		})
	}
}

func TestAdviceToDeleteAreaOnServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t, harness.AreaKeys)
	client := s.admit("c1")
	s.runs("operator area create -peer-datacenter=dc2 -use-tls")
	for _, line := range []string{"operator area update -peer-datacenter=dc2 -use-tls=false", "operator area delete -peer-datacenter=dc2"} {
		client.says(line, "only a server of datacenter dc1 can delete a network area or turn off its TLS: run the command there")
		s.runs(line)
	}
	s.stopsSaying("operator area list", "dc2")
}

func TestAdviceForTrustWithoutLink(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1"), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	near.runs("kv put -datacenter=dc2 key")
	near.runs("secure -yes -to=ready")
	near.runs("secure -yes")
	token := harness.JoinToken(t, c, far.Agent)
	far.Kill()
	near.says("authority trust "+token, "Check the link, and create a new token there")
	far.restart()
	far.writes()
	near.runs("authority trust " + harness.JoinToken(t, c, far.Agent))
	near.runs("kv put -datacenter=dc2 key")
}

// Two -dev agents with data have joined each other.
func TestAdviceForTwoDevClusters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.MayDiverge = true
	first, second := devConsole(t, c, "s1"), devConsole(t, c, "s2")
	for _, a := range []console{first, second} {
		a.Env("LICTOR_DEV_PLAINTEXT=true")
		a.restart()
		a.runs("kv put " + a.Name + " value")
	}
	second.runs("join " + first.IP)
	second.restart(advised(t, second.logs("gives up its cluster only if"), `again with (-[a-z-]+)`) + "=" + first.IP)
	first.says("operator raft list-peers", second.Name)
	second.says("kv get s1", "value")
}

// A server without retry_join has left, and is started again.
func TestAdviceForRemovedServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, _ := byHandConsoles(t, harness.LongLease)
	removed := addConsole(t, s.c, "s2", harness.LongLease, harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt": harness.GossipKey})
	removed.Alone = true
	removed.put("ca.pem", s.read("ca.pem"))
	removed.put("ca-key.pem", s.read("ca-key.pem"))
	removed.installs("tls cert create -server")
	removed.restart()
	removed.runs("join " + s.IP)
	harness.AwaitVoters(t, s.Agent, 2)
	removed.runs("leave")
	harness.AwaitVoters(t, s.Agent, 1)
	removed.restart()
	message := removed.says("health", "It was removed from the cluster")
	removed.runs(removed.command(message, "join") + " " + advised(t, message, `Rejoin it to (\S+) with`))
	harness.AwaitVoters(t, s.Agent, 2)
	removed.runs("health")
}
