//go:build windows || plan9

package logs

import (
	"errors"
	"io"
)

func newSyslog(_, _ string) (io.WriteCloser, error) {
	return nil, errors.New("enable_syslog: this system has no syslog")
}
