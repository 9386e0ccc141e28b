package logs

// noFollow is 0, because Windows has no flag that makes opening a symlink fail.
const noFollow = 0
