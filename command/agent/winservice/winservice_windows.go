// Package winservice lets the service manager of Windows start and stop this process.
package winservice

import (
	"os"
	"syscall"

	"golang.org/x/sys/windows/svc"
)

// stopWait is how long the service manager is asked to wait for the service to stop, in milliseconds.
const stopWait = 60_000

// Run calls run and returns its exit status. If the process is a service, run gets the requests
// of the service manager as signals: SIGTERM to stop, SIGHUP for changed parameters. Otherwise it
// gets nil.
func Run(run func(requests <-chan os.Signal) int) (int, error) {
	if isService, err := svc.IsWindowsService(); err != nil || !isService {
		return run(nil), nil
	}
	s := &service{run: run}
	err := svc.Run("", s) // a service with a process of its own may have any name
	return s.status, err
}

type service struct {
	run    func(<-chan os.Signal) int
	status int
}

// Execute implements svc.Handler. The service reports at once that it runs: the manager waits only
// 30 seconds, and an agent may wait much longer for its servers.
func (s *service) Execute(_ []string, requests <-chan svc.ChangeRequest, state chan<- svc.Status) (isOwnCode bool, status uint32) {
	signals, ended := make(chan os.Signal, 8), make(chan int, 1)
	go func() { ended <- s.run(signals) }()
	state <- svc.Status{State: svc.Running, Accepts: svc.AcceptStop | svc.AcceptShutdown | svc.AcceptParamChange}
	for {
		select {
		case s.status = <-ended:
			return s.status != 0, uint32(s.status)
		case r := <-requests:
			switch r.Cmd {
			case svc.Interrogate:
				state <- r.CurrentStatus
			case svc.ParamChange:
				if len(signals) == 0 { // one queued reload is enough, and leaves room in the channel for a stop
					signals <- syscall.SIGHUP
				}
			case svc.Stop, svc.Shutdown:
				state <- svc.Status{State: svc.StopPending, WaitHint: stopWait} // accepts no more requests
				signals <- syscall.SIGTERM
			}
		}
	}
}
