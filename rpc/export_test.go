package rpc

import (
	"slices"

	"lictor/rpc/wire"
)

// NotRunErrors returns all errors from which callers conclude that a write has not run.
func NotRunErrors() []wire.Error { return slices.Concat(notRun, retryable) }
