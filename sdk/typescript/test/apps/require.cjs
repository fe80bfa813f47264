void require('./program.cjs')(require('dtask'));
