//go:build !linux

package checks

import (
	"errors"
	"runtime"
)

func newOSService(*Definition, Options) (Check, error) {
	return nil, errors.New("os_service checks are not supported by this agent on " + runtime.GOOS)
}
