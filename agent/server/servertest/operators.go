package servertest

import (
	"context"
	"errors"
	"slices"
	"sync"

	"lictor/rpc/wire"
)

// Operators is a cluster.Operator with fixed answers, by which a test can recognize the method that was called.
type Operators struct {
	raft     *FakeRaft
	last     string
	mu       sync.Mutex         // held while a method uses Servers or Removed
	Servers  []*wire.RaftServer // the Raft configuration
	Removed  []string           // the IDs that RaftRemovePeerByID has removed
	KeepLead error              // the error that TransferLeader returns; nil lets it succeed
	HandOver func(id string)    // runs during TransferLeader; may be nil
	Problems wire.Problems      // result of Diagnose
	// Diagnosing, if it is not nil, runs during Diagnose.
	Diagnosing func(context.Context)
	// Removing, if it is not nil, runs at the beginning of RaftRemovePeerByID, and can make that fail.
	Removing func() error
	// AfterRemove, if it is not nil, runs when RaftRemovePeerByID has succeeded. That method does not change Servers.
	AfterRemove func(id string)
}

// SetServers replaces the Raft configuration while the server runs.
func (o *Operators) SetServers(servers []*wire.RaftServer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.Servers = servers
}

func (o *Operators) Peers(_ context.Context, _ *wire.DCSpecificRequest, reply *[]string) error {
	*reply = []string{"10.0.0.1:8300"}
	return nil
}

func (o *Operators) RaftStats(_ context.Context, _ *wire.Empty, reply *wire.RaftStats) error {
	reply.LastIndex = 7
	if o.raft.IsLeader() {
		reply.LastContact = "0"
	}
	return nil
}

func (o *Operators) CheckDisk(context.Context, *wire.Empty, *wire.Empty) error { return nil }

func (o *Operators) Diagnose(ctx context.Context) wire.Problems {
	if o.Diagnosing != nil {
		o.Diagnosing(ctx)
	}
	return o.Problems
}

func (o *Operators) RaftGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	reply.Index, reply.Servers = 9, o.Servers
	return nil
}

func (o *Operators) RaftRemovePeerByAddress(context.Context, *wire.RaftRemovePeerRequest, *wire.Empty) error {
	o.last = "address"
	return nil
}

func (o *Operators) RaftRemovePeerByID(_ context.Context, req *wire.RaftRemovePeerRequest, _ *wire.Empty) error {
	if o.Removing != nil {
		if err := o.Removing(); err != nil {
			return err
		}
	}
	o.mu.Lock()
	if !slices.ContainsFunc(o.Servers, func(s *wire.RaftServer) bool { return s.ID == req.ID }) {
		o.mu.Unlock()
		return errors.New("id \"" + req.ID + "\" was not found in the Raft configuration")
	}
	o.Removed = append(o.Removed, req.ID)
	o.mu.Unlock()
	if o.AfterRemove != nil {
		o.AfterRemove(req.ID)
	}
	return nil
}

func (o *Operators) ForceLeave(context.Context, *wire.ForceLeaveRequest, *bool) error { return nil }

func (o *Operators) TransferLeader(_ context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error {
	reply.Success = o.KeepLead == nil
	if o.HandOver != nil {
		o.HandOver(req.ID)
	}
	return o.KeepLead
}

// AutopilotGetConfiguration puts the server's ID into UpgradeVersionTag, so that a test can see which server has answered.
func (o *Operators) AutopilotGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotConfig) error {
	reply.MaxTrailingLogs = 250
	if o.raft != nil {
		reply.UpgradeVersionTag = o.raft.ID
	}
	return nil
}

func (o *Operators) AutopilotSetConfiguration(_ context.Context, _ *wire.AutopilotSetConfigRequest, reply *bool) error {
	*reply = true
	return nil
}

func (o *Operators) ServerHealth(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotHealth) error {
	reply.Healthy = true
	return nil
}

func (o *Operators) AutopilotState(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotState) error {
	reply.Leader = "a"
	return nil
}
