package clitest

import (
	"context"
	"errors"

	"github.com/hashicorp/consul/api"

	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// FakeAgent is a cli.AgentClient that returns the values that the test has set, and records its calls in Calls.
type FakeAgent struct {
	MemberList     []*api.AgentMember
	StatGroups     map[string]map[string]string
	Keys           []*wire.KeyringResponse
	Lines          []string
	Err            error
	BadJoin        string // an address that cannot be joined
	Calls          []string
	KeyringRequest *wire.KeyringRequest
	Event          *wire.UserEvent
	Report         *wire.ReloadReport
	EventDC        string
	IsClosed       bool
	OnMonitor      func()

	Status         *wire.EncryptionStatus
	EncryptionReq  wire.EncryptionRequest
	EncryptionSelf bool
	OnEncryption   func(n int) error // called before each answer of Encryption; n counts the calls from 0
	asked          int
}

func (f *FakeAgent) record(name string) error { f.Calls = append(f.Calls, name); return f.Err }

func (f *FakeAgent) Members(_ context.Context, kind gossip.Kind) ([]*api.AgentMember, error) {
	if kind == gossip.WAN {
		return f.MemberList, f.record("members wan")
	}
	return f.MemberList, f.record("members")
}

func (f *FakeAgent) Join(_ context.Context, addr string, kind gossip.Kind) error {
	if addr == f.BadJoin {
		return errors.New("no such host")
	}
	if kind == gossip.WAN {
		addr += " wan"
	}
	return f.record("join " + addr)
}

func (f *FakeAgent) Leave(context.Context) error { return f.record("leave") }

func (f *FakeAgent) ForceLeave(_ context.Context, node string, prune bool, kind gossip.Kind) error {
	name := "force-leave " + node
	if prune {
		name += " prune"
	}
	if kind == gossip.WAN {
		name += " wan"
	}
	return f.record(name)
}

func (f *FakeAgent) Reload(_ context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	if req.AllowLowerSecurity {
		return f.Report, f.record("reload lower")
	}
	return f.Report, f.record("reload")
}

func (f *FakeAgent) Stats(context.Context) (map[string]map[string]string, error) {
	return f.StatGroups, f.record("stats")
}

func (f *FakeAgent) Keyring(_ context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	f.KeyringRequest = req
	return f.Keys, f.record("keyring")
}

func (f *FakeAgent) Encryption(_ context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	f.EncryptionReq, f.EncryptionSelf = req, false
	return f.encryption()
}

func (f *FakeAgent) OwnEncryption(context.Context) (*wire.EncryptionStatus, error) {
	f.EncryptionReq, f.EncryptionSelf = wire.EncryptionRequest{}, true
	return f.encryption()
}

func (f *FakeAgent) encryption() (*wire.EncryptionStatus, error) {
	if f.OnEncryption != nil {
		f.asked++
		if err := f.OnEncryption(f.asked - 1); err != nil {
			return nil, err
		}
	}
	if f.Status == nil {
		return &wire.EncryptionStatus{}, f.record("encryption")
	}
	return f.Status, f.record("encryption")
}

func (f *FakeAgent) VerifyEncryption(_ context.Context, dc string, _ proof.Pools) (*proof.Report, error) {
	if dc != "" {
		return nil, errors.New("no path to the datacenter")
	}
	return &proof.Report{}, f.record("encryption verify")
}

func (f *FakeAgent) FireEvent(_ context.Context, dc string, ev *wire.UserEvent) (string, error) {
	f.Event, f.EventDC = ev, dc
	return "e4a5f1b6-0000-4000-8000-000000000000", f.record("event")
}

func (f *FakeAgent) MonitorJSON(ctx context.Context, level string, line func(string)) error {
	return f.Monitor(ctx, level, line)
}

func (f *FakeAgent) Monitor(_ context.Context, level string, line func(string)) error {
	for _, l := range f.Lines {
		line(l)
	}
	if f.OnMonitor != nil {
		f.OnMonitor()
	}
	return f.record("monitor " + level)
}

func (f *FakeAgent) Close() error { f.IsClosed = true; return nil }
