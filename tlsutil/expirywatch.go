package tlsutil

import (
	"context"
	"crypto/sha256"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/internal/sleep"
)

// This file reports expiring certificates in the log and in metrics. A stage is a remaining time at which a line is
// logged: see Thresholds.stages.

// expiryCheckInterval is the longest time between two checks of all dates. It matters if
// the system clock is changed.
const expiryCheckInterval = time.Hour

// WatchExpiry logs a line when a certificate in Expiries reaches one of the Thresholds, when it has one day left, and
// when it has expired. Each line is logged once per certificate. WatchExpiry returns nil when ctx is done. Only one
// call may run at a time.
func (c *Configurator) WatchExpiry(ctx context.Context) error {
	logged := loggedStages{}
	for {
		due := time.After(c.warnExpiry(logged))
		// Wait until the next check is due. wakeWatcher can end the wait early, but only after minCheckPause.
		select {
		case <-ctx.Done():
		case <-due:
		case <-time.After(minCheckPause):
			select {
			case <-ctx.Done():
			case <-due:
			case <-c.changed:
			}
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// wakeWatcher makes WatchExpiry check all certificates soon.
func (c *Configurator) wakeWatcher() {
	sleep.Wake(c.changed)
}

// minCheckPause is the shortest time after a check before wakeWatcher can cause the next one. Without it,
// peers could cause a check with every connection.
const minCheckPause = 5 * time.Second

// loggedStages has the last stage that was logged for each certificate, by fingerprint. An
// entry stays when Expiries no longer lists the certificate, because it may be listed
// again.
type loggedStages map[[sha256.Size]byte]loggedStage

type loggedStage struct {
	stage    time.Duration
	notAfter time.Time
}

// forget removes certificates that expired long ago, and arbitrary certificates while the map is too large.
func (l loggedStages) forget(now time.Time) {
	for fingerprint, c := range l {
		if now.Sub(c.notAfter) > keepExpired || len(l) > 2*maxPeerCerts {
			delete(l, fingerprint)
		}
	}
}

// warnExpiry logs the certificates that have reached a new stage, and updates logged. It
// returns the time until the next check.
func (c *Configurator) warnExpiry(logged loggedStages) (wait time.Duration) {
	now, thresholds := c.Now(), c.Thresholds()
	logged.forget(now)
	wait = expiryCheckInterval
	for _, e := range c.pruneAndListExpiries() {
		timeLeft := e.NotAfter.Sub(now)
		// The next check is due when any certificate reaches its next stage.
		for _, t := range thresholds.stages() {
			if timeLeft > t {
				wait = min(wait, timeLeft-t)
			}
		}
		stage, reached := thresholds.stage(timeLeft)
		awaitsRenewal := e.Issued && stage != justExpired // the agent renews it by itself, so only its expiry is worth a line
		if !reached || awaitsRenewal {
			continue
		}
		fingerprint := sha256.Sum256(e.cert.Raw)
		last, wasLogged := logged[fingerprint]
		isNewStage := !wasLogged || stage < last.stage // a later stage has less time left
		if isNewStage {
			level := hclog.Warn
			if stage > thresholds.Soon() {
				level = hclog.Info
			}
			logExpiry(c.log, level, e.Expiry, timeLeft)
			logged[fingerprint] = loggedStage{stage, e.NotAfter}
		}
	}
	return wait
}

// keepExpiredInGauge is how long the gauge includes a peer's expired certificate. After that time the peer has probably
// renewed the certificate, or is gone.
const keepExpiredInGauge = day

// MeasureExpiry sets the gauges tls.certificate_days_left and agent.tls.cert.expiry. For each kind of certificate, the
// first gauge has the days left of the certificate that expires first. The second gauge has the seconds left of our
// certificate for RPC. MeasureExpiry must be called regularly, because metrics that are not set again disappear.
func (c *Configurator) MeasureExpiry() {
	st, now := c.state.Load(), c.Now()
	earliest := map[string]time.Time{}
	add := func(kind string, notAfter time.Time) {
		first, ok := earliest[kind]
		if !ok || notAfter.Before(first) {
			earliest[kind] = notAfter
		}
	}
	for _, e := range st.ownExpiries {
		add(e.Kind, e.NotAfter)
	}
	c.peers.mu.Lock()
	for _, p := range c.peers.certs {
		if now.Sub(p.end.notAfter()) < keepExpiredInGauge {
			add("peer", p.end.notAfter())
		}
	}
	c.peers.mu.Unlock()
	if notAfter := st.rpc.settings.CertNotAfter; !notAfter.IsZero() {
		metrics.SetGauge([]string{"agent", "tls", "cert", "expiry"}, float32(notAfter.Sub(now).Seconds()))
	}
	for kind, notAfter := range earliest {
		daysLeft := float32(notAfter.Sub(now).Hours() / day.Hours())
		metrics.SetGaugeWithLabels([]string{"tls", "certificate_days_left"}, daysLeft, []metrics.Label{{Name: "kind", Value: kind}})
	}
}

// timerDelay allows for a check that runs a little late. If a certificate has just reached the threshold of 30 days,
// the log should say 30 days, not 29.
const timerDelay = time.Minute

// logExpiry logs that a certificate expires soon or has expired, and what to do.
func logExpiry(log hclog.Logger, level hclog.Level, e Expiry, timeLeft time.Duration) {
	msg := "a certificate expires soon"
	if timeLeft <= justExpired {
		msg = "a certificate has expired"
	}
	line := []any{"kind", e.Kind}
	if e.Kind == "peer" {
		line = append(line, "peer", e.Peer)
	}
	line = append(line, "subject", e.Subject, "role", e.Role, "issuer", e.Issuer, "serial", e.Serial)
	if e.Link != LinkOwn && e.Kind != "ca" {
		line = append(line, "cause", e.Link.Of("the certificate")+": "+e.LinkName)
	}
	log.Log(level, msg, append(line,
		"expires", e.NotAfter.UTC().Format(time.RFC3339), "days_left", int((timeLeft+timerDelay)/day), "fix", e.Fix)...)
}
