package encryption_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The collector asks client agents for self-reports. It accepts only self-reports for the
// current round from members of the pool.
func TestCollect(t *testing.T) {
	first := openPool(t, "first", map[string]string{members.EncryptionTag: "1:p::p:::"})
	second := openPool(t, "second", map[string]string{members.EncryptionTag: "1:p::p:::"})
	m := first.LocalMember()
	if n, failed := second.Join(t.Context(), []string{fmt.Sprintf("%s:%d", m.Addr, m.Port)}); n != 1 {
		t.Fatal(failed)
	}
	expect.Eventually(t, "the agents find each other", func() bool { return first.NumAlive() >= 2 })
	collector := encryption.NewCollector(first, "the server", hclog.NewNullLogger())
	var before wire.SelfReport // of the previous round
	for name, pool := range map[string]*gossip.Pool{"first": first, "second": second} {
		g := encryption.New(encryption.Config{Node: name, LAN: pool, Self: whole})
		answering(t, pool, func(q *serf.Query) {
			st, ok := g.SelfReport(q.Name, q.Payload)
			if !ok || st.Server != "the server" || st.Node != name {
				t.Errorf("%s states %+v for the query %s", name, st, q.Name)
				return
			}
			if name == "second" {
				if before.Round != "" && collector.Take(before) {
					t.Error("a self-report for an earlier round is accepted")
				}
				before = st
				forged := st
				if forged.Node = "nobody"; collector.Take(forged) {
					t.Error("a self-report from an unknown agent is accepted")
				}
			}
			collector.Take(st)
		})
	}
	for range 2 {
		got, err := collector.Collect(t.Context())
		if err != nil || len(got) < 2 {
			t.Fatalf("%+v, %v", got, err)
		}
	}
	if collector.Take(before) {
		t.Error("a self-report is accepted after the round")
	}
	g := encryption.New(encryption.Config{Node: "x", Self: whole})
	for _, payload := range []string{"", strings.Repeat("0", 32), strings.Repeat("0", 1000)} {
		if _, ok := g.SelfReport(encryption.SelfReportQuery, []byte(payload)); ok {
			t.Errorf("a query with %d bytes is accepted", len(payload))
		}
	}
}

// askedPool is a pool that calls a function for each query.
type askedPool struct {
	members.List
	asked func(payload []byte)
}

func (p *askedPool) NumAlive() int { return len(p.List()) }
func (p *askedPool) DefaultQueryParams() *serf.QueryParam {
	return &serf.QueryParam{Timeout: time.Minute}
}

func (p *askedPool) Query(_ string, payload []byte, _ *serf.QueryParam) (*serf.QueryResponse, error) {
	p.asked(payload)
	return &serf.QueryResponse{}, nil
}

// In a large pool, agents wait for their turn. Somebody who says at once and often that all are strict does not keep out their self-reports.
func TestForgedSelfReportsComeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var list []serf.Member
		for i := range 500 {
			list = append(list, announcing(fmt.Sprint("c", i), members.RoleClient, strictTag("client"), serf.StatusAlive))
		}
		pool := &askedPool{List: func() []serf.Member { return list }}
		collector := encryption.NewCollector(pool, "the server", hclog.NewNullLogger())
		strict := wire.EncryptionReport{
			LAN: wire.EncryptionGossip{Posture: "strict", VerifyIncoming: true, VerifyOutgoing: true},
			RPC: wire.EncryptionRPC{Posture: "strict", VerifyOutgoing: true, VerifyServerHostname: true},
		}
		weak := strict
		weak.LAN.VerifyIncoming = false
		pool.asked = func(payload []byte) {
			for _, m := range list {
				g := encryption.New(encryption.Config{Node: m.Name, LAN: pool, Self: func() *wire.EncryptionReport { return &weak }})
				honest, _ := g.SelfReport(encryption.SelfReportQuery, payload)
				for range 10 {
					collector.Take(wire.SelfReport{Round: honest.Round, Node: m.Name, Report: strict})
				}
				go g.Deliver(t.Context(), honest.Round, func() error { collector.Take(honest); return nil })
			}
		}
		got, err := collector.Collect(t.Context())
		got = slices.DeleteFunc(got, func(s wire.SelfReport) bool { return s.Report.LAN.VerifyIncoming })
		if err != nil || len(got) != len(list) {
			t.Errorf("%d of %d true self-reports count: %v", len(got), len(list), err)
		}
	})
}
