package wire

import (
	"strings"

	"lictor/internal/limit"
)

// Limits of nodes and services, whether an agent registers them or a caller of the catalog.
const (
	MaxNodeName  = 128 // characters
	MaxMetaPairs = 64
	MaxMetaName  = 128 // bytes
	MaxMetaValue = 512 // bytes
)

// ReservedMeta begins the names of the metadata that agents add to their node, such as consul-version.
const ReservedMeta = "consul-"

// maxReservedPairs is how many reserved pairs a node may have beyond MaxMetaPairs. Agents add two.
const maxReservedPairs = 8

// CheckServiceMeta returns an error if the metadata of a service is too large.
func CheckServiceMeta(meta map[string]string) error { return checkMeta(meta, len(meta)) }

// CheckNodeMeta returns an error if the metadata of a node is too large.
func CheckNodeMeta(meta map[string]string) error {
	reserved := 0
	for name := range meta {
		if strings.HasPrefix(name, ReservedMeta) {
			reserved++
		}
	}
	return checkMeta(meta, len(meta)-min(reserved, maxReservedPairs))
}

// checkMeta returns an error if meta is too large. pairs is how many of its pairs count against MaxMetaPairs.
func checkMeta(meta map[string]string, pairs int) error {
	if pairs > MaxMetaPairs {
		return limit.Metadata.Errorf("%d pairs, at most %d are allowed", pairs, MaxMetaPairs)
	}
	for name, value := range meta {
		switch {
		case len(name) > MaxMetaName:
			return limit.Metadata.Errorf("the name %.32q... is longer than %d bytes", name, MaxMetaName)
		case len(value) > MaxMetaValue:
			return limit.Metadata.Errorf("the value of %q is longer than %d bytes", name, MaxMetaValue)
		}
	}
	return nil
}

// DefaultResponseLimit is the default of limits.max_response_size on a machine with little memory, in bytes.
const DefaultResponseLimit = 64 << 20

// AskForLess is part of every error for a response that is too large.
const AskForLess = "ask for less at a time"

// ResponseTooLarge returns the error for a response of more than maxBytes.
func ResponseTooLarge(maxBytes int) error {
	return limit.ResponseSize.Errorf(
		"%w: the limit is %d bytes (limits.max_response_size): %s, or raise the limit on the agent and on the servers",
		ErrResponseTooLarge, maxBytes, AskForLess)
}
