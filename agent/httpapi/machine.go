package httpapi

import (
	"net/http"
	"runtime"
	"time"

	"github.com/shirou/gopsutil/v4/cpu"
	"github.com/shirou/gopsutil/v4/disk"
	"github.com/shirou/gopsutil/v4/host"
	"github.com/shirou/gopsutil/v4/mem"
)

// agentHost answers with information about this machine. Errors lists what could not be
// found out.
func (a *API) agentHost(w http.ResponseWriter, r *request) error {
	info := struct {
		Memory         *mem.VirtualMemoryStat
		CPU            []cpu.InfoStat
		Host           *host.InfoStat
		Disk           *disk.UsageStat
		CollectionTime int64
		Errors         []string
	}{CollectionTime: time.Now().UnixNano()}
	ctx := r.Context()
	note := func(err error) {
		if err != nil {
			info.Errors = append(info.Errors, err.Error())
		}
	}
	var err error
	info.Memory, err = mem.VirtualMemoryWithContext(ctx)
	note(err)
	info.CPU, err = cpu.InfoWithContext(ctx)
	note(err)
	info.Host, err = host.InfoWithContext(ctx)
	note(err)
	root := "/"
	if runtime.GOOS == "windows" {
		root = `C:\`
	}
	info.Disk, err = disk.UsageWithContext(ctx, root)
	note(err)
	return a.writeJSON(w, r, info)
}
