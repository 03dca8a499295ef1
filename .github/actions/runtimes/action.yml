name: Runtimes of the clients
description: Installs the JDK, Maven, Node.js and Python that test/compat/interop/install.sh requires.

runs:
  using: composite
  steps:
    - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
      with:
        node-version: 26
    # The builds of actions/setup-python need a newer C library than Debian 12 has, so uv provides the interpreter.
    - shell: bash
      run: |
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends libatomic1 python3-venv
        /usr/bin/python3 -m venv /opt/uv
        /opt/uv/bin/pip install --quiet uv
        UV_PYTHON_INSTALL_DIR=/opt/python UV_PYTHON_BIN_DIR=/usr/local/bin /opt/uv/bin/uv python install
    - shell: bash
      env:
        VERSION: 3.10.3
      run: |
        archive=org/apache/maven/apache-maven/$VERSION/apache-maven-$VERSION-bin.tar.gz
        curl --fail --silent --show-error "https://repo.maven.apache.org/maven2/$archive" | tar -xz -C /opt
        echo "/opt/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
