package network

import (
	"context"
	"log/slog"
	"time"
)

// connLinesPerSecond limits the log messages about connections.
const connLinesPerSecond = 20

// logConnection logs a connection event. Messages above debug level are rate limited.
func (s *Server) logConnection(level slog.Level, message string, args ...any) {
	if level > slog.LevelDebug {
		ok, suppressed := s.lines.Allow(time.Now(), connLinesPerSecond)
		if !ok {
			return
		}
		if suppressed > 0 {
			args = append(args, "suppressed", suppressed)
		}
	}
	s.log.Log(context.Background(), level, message, args...)
}
