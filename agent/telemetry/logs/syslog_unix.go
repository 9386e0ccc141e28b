//go:build !windows && !plan9

package logs

import (
	"errors"
	"fmt"
	"io"
	"log/syslog"
	"strings"
	"syscall"

	"github.com/hashicorp/go-hclog"
)

var facilities = map[string]syslog.Priority{
	"KERN": syslog.LOG_KERN, "USER": syslog.LOG_USER, "MAIL": syslog.LOG_MAIL, "DAEMON": syslog.LOG_DAEMON,
	"AUTH": syslog.LOG_AUTH, "SYSLOG": syslog.LOG_SYSLOG, "LPR": syslog.LOG_LPR, "NEWS": syslog.LOG_NEWS,
	"UUCP": syslog.LOG_UUCP, "CRON": syslog.LOG_CRON, "AUTHPRIV": syslog.LOG_AUTHPRIV, "FTP": syslog.LOG_FTP,
	"LOCAL0": syslog.LOG_LOCAL0, "LOCAL1": syslog.LOG_LOCAL1, "LOCAL2": syslog.LOG_LOCAL2, "LOCAL3": syslog.LOG_LOCAL3,
	"LOCAL4": syslog.LOG_LOCAL4, "LOCAL5": syslog.LOG_LOCAL5, "LOCAL6": syslog.LOG_LOCAL6, "LOCAL7": syslog.LOG_LOCAL7,
}

// syslogSocket is where the syslog daemon listens. Empty means the usual places; only tests set it.
var syslogSocket struct{ network, path string }

// syslogWriter sends lines to the syslog daemon of this machine. It connects when it has a line,
// so the daemon may start later, or restart. Only the goroutine of its queue uses it.
type syslogWriter struct {
	facility syslog.Priority
	tag      string
	w        *syslog.Writer // nil until the first connection; it connects again by itself
}

func newSyslog(facility, tag string) (io.WriteCloser, error) {
	p, ok := facilities[strings.ToUpper(facility)]
	if !ok {
		return nil, fmt.Errorf("syslog_facility: unknown facility %.32q", facility)
	}
	return &syslogWriter{facility: p, tag: tag}, nil
}

func (s *syslogWriter) Write(p []byte) (int, error) { return s.LevelWrite(hclog.Info, p) }

// LevelWrite sends a line with the severity that matches its level.
func (s *syslogWriter) LevelWrite(level hclog.Level, p []byte) (_ int, err error) {
	if s.w == nil {
		if s.w, err = syslog.Dial(syslogSocket.network, syslogSocket.path, s.facility, s.tag); err != nil {
			return 0, fmt.Errorf("no syslog daemon listens on this machine: %w", err)
		}
	}
	send := s.w.Notice // as in Consul: syslog daemons often drop lower severities
	switch level {
	case hclog.Error:
		send = s.w.Err
	case hclog.Warn:
		send = s.w.Warning
	case hclog.Debug, hclog.Trace:
		send = s.w.Debug
	}
	// Truncate a line that is too long for the socket. Otherwise it would block all later lines forever.
	for text := string(p); text != ""; text = text[:len(text)/2] {
		if err = send(text); !errors.Is(err, syscall.EMSGSIZE) {
			break
		}
	}
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

func (s *syslogWriter) Close() error {
	if s.w == nil {
		return nil
	}
	return s.w.Close()
}
