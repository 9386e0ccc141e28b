package cluster

import (
	"context"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members/userevents"
	"lictor/agent/server/call"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file has the methods that this server's agent answers, without the state store: it describes itself, fires a user event,
// or streams its log.

// internalMethods returns methods that agents need for their own work.
func (e *admin) internalMethods() []call.Method {
	return []call.Method{
		// agentInfo needs no right, because every member gets the same information from gossip.
		call.Routed(e.calls, wire.MethodInternalAgentInfo, call.Free, nil, e.agentInfo),
		call.Routed(e.calls, wire.MethodInternalEventFire, call.Needs(mayFireEvent), nil, e.eventFire),
		call.Raw(wire.MethodAgentMonitor, call.InHandler, e.monitor).Streaming(),
	}
}

func (e *admin) agentInfo(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.NodeStatus) error {
	*reply = e.cfg.Info()
	return nil
}

func mayFireEvent(a *call.Asker, req *wire.EventFireRequest) error {
	return a.Require(acl.Event, req.Name, acl.Write)
}

// eventFire sends a user event through the LAN pool. If the event is too large, the error
// names the limit.
func (e *admin) eventFire(_ context.Context, req *wire.EventFireRequest, _ *wire.EventFireResponse) error {
	if err := userevents.CheckEncoded(req.Name, req.Payload); err != nil {
		return err
	}
	return e.cfg.LAN.UserEvent(wire.EventPrefix+req.Name, req.Payload)
}

// monitorIdle is how often monitor sends an empty frame while nothing is logged, to find out
// whether the reader is still there.
const monitorIdle = 30 * time.Second

// monitor streams this agent's log to the caller. It checks the caller's token again before each frame, so the stream ends when
// the token loses its right.
func (e *admin) monitor(ctx context.Context, c *rpcserver.Call) error {
	var req wire.MonitorRequest
	if err := c.Decode(&req); err != nil {
		return err
	}
	var checkedStamp uint64 // identifies the rights that were last checked; the same rights need no second check
	checkToken := func() error {
		a, err := e.calls.Asker(ctx, &req)
		if err != nil || a.Stamp() == checkedStamp {
			return err
		}
		checkedStamp = a.Stamp()
		return a.Require(acl.Agent, e.cfg.Node, acl.Read)
	}
	if err := checkToken(); err != nil {
		return err
	}
	stream, err := e.cfg.Monitor(req.LogLevel, req.LogJSON)
	if err != nil {
		return err
	}
	defer stream.Close()
	if err := c.Reply(wire.Empty{}); err != nil {
		return err
	}
	idle := time.NewTicker(monitorIdle)
	defer idle.Stop()
	for {
		var frame wire.LogFrame
		select {
		case <-ctx.Done():
			return nil
		case line, ok := <-stream.C:
			if !ok {
				return nil
			}
			frame.Log = line
		case <-idle.C:
		}
		if err := checkToken(); err != nil {
			return err
		}
		if err := c.Send(frame); err != nil {
			return nil // the reader has gone
		}
		// If the reader was too slow and lines were dropped, tell it so.
		if gap := stream.Gap(); gap != "" && c.Send(wire.LogFrame{Log: gap}) != nil {
			return nil
		}
	}
}
