package data

import (
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file applies the size limits of nodes and services to all catalog writes.
//
// Consul servers and earlier builds may have stored larger names and metadata. Their owners register them again and
// again, for example with each new status of a check. So a limit applies only to the values that a request changes. The
// caller's rights must be checked first, because the result reveals something about the stored data.

// checkRegisterLimits returns an error if a registration exceeds a limit.
func checkRegisterLimits(s *state.Store, req *wire.RegisterRequest) error {
	if err := checkNodeLimits(s, req.Node, req.NodeMeta); err != nil {
		return err
	}
	if req.Service == nil {
		return nil
	}
	return checkServiceLimits(s, req.Node, req.Service)
}

// checkTxnLimits returns an error if an operation of a transaction exceeds a limit.
func checkTxnLimits(s *state.Store, ops []*wire.TxnOp) error {
	for i, op := range ops {
		var err error
		switch {
		case op == nil:
		case op.Node != nil && isSetVerb(op.Node.Verb):
			err = checkNodeLimits(s, op.Node.Node.Node, op.Node.Node.Meta)
		case op.Service != nil && isSetVerb(op.Service.Verb):
			err = checkServiceLimits(s, op.Service.Node, &op.Service.Service)
		}
		if err != nil {
			return fmt.Errorf("operation %d: %w", i, err)
		}
	}
	return nil
}

func checkNodeLimits(s *state.Store, name string, meta map[string]string) error {
	length, metaErr := utf8.RuneCountInString(name), wire.CheckNodeMeta(meta)
	if length <= wire.MaxNodeName && metaErr == nil {
		return nil
	}
	_, stored := s.Node(nil, name)
	switch {
	case stored == nil && length > wire.MaxNodeName:
		return limit.NameLength.Errorf("Invalid Node: %w: its name has %d characters, at most %d are allowed",
			wire.ErrOverLimit, length, wire.MaxNodeName)
	case metaErr == nil, stored != nil && maps.Equal(stored.Meta, meta):
		return nil
	}
	return fmt.Errorf("Invalid Node Meta: %w: %w", wire.ErrOverLimit, metaErr)
}

func checkServiceLimits(s *state.Store, node string, service *wire.NodeService) error {
	err := wire.CheckServiceMeta(service.Meta)
	sameMeta := func(stored *wire.NodeService) bool { return maps.Equal(stored.Meta, service.Meta) }
	if err == nil || slices.ContainsFunc(s.ServicesWithID(node, service.IDOrName()), sameMeta) {
		return nil
	}
	return fmt.Errorf("Invalid Service Meta: %w: %w", wire.ErrOverLimit, err)
}
