# An Xfce desktop with Chromium, for E2B's desktop SDK, Playwright and the web console:
#
#     bossctl build -t desktop packaging/desktop

ARG BASE=debian:12-slim
FROM $BASE

# noVNC is only unpacked, because its package depends on Node.js and OpenStack libraries that it does not use here.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates chromium curl dbus-x11 fonts-dejavu-core libglib2.0-bin libgtk-3-bin librsvg2-common mousepad net-tools \
        procps scrot socat sudo thunar websockify x11-utils x11-xserver-utils x11vnc xdg-utils xdotool \
        xfce4-panel xfce4-session xfce4-terminal xfdesktop4 xfwm4 xvfb \
    && cd /tmp && apt-get download novnc && dpkg-deb --extract novnc_*.deb / \
    && rm -rf novnc_*.deb /var/lib/apt/lists/* /var/cache/apt/*

COPY chromium-flags /etc/chromium.d/boss
COPY cdp-path start-desktop vnc-stdio /usr/local/bin/

# E2B's SDK expects this user and this path of noVNC, and its examples launch google-chrome.
RUN useradd --create-home --uid 1000 --shell /bin/bash user \
    && echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user \
    && ln -s /usr/share/novnc /opt/noVNC \
    && sed '/^\[Desktop Entry]/a NoDisplay=true' /usr/share/applications/chromium.desktop >/usr/share/applications/google-chrome.desktop \
    && ln -s /usr/bin/x11vnc /usr/local/bin/console-vnc \
    && install -d -m 1777 /tmp/.X11-unix /tmp/.ICE-unix

ENV LANG=C.UTF-8 DISPLAY=:0 NO_AT_BRIDGE=1
USER user
WORKDIR /home/user
CMD ["start-desktop"]
